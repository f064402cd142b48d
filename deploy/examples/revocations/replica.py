"""Holds the revoked keys, and knows whether it may trust that list."""
import json, os, pathlib, time, httpx

revoked: set[str] = set()
while True:
    headers = {"Accept": "application/x-ndjson", "Authorization": "Bearer " + pathlib.Path(os.environ["OVERLAY_TOKEN_FILE"]).read_text().strip()}
    trusted = False
    try:
        with httpx.stream("GET", os.environ["OVERLAY_URL"] + "/values?key=revoked/*&watch", headers=headers, timeout=20, trust_env=False) as watch:
            for event in map(json.loads, watch.iter_lines()):
                if "key" in event: (revoked.add if event["type"] == "set" else revoked.discard)(event["key"])
                else: trusted = event.get("type") == "synced"
                print("trusted" if trusted else "untrusted", len(revoked), event.get("key") or event.get("detail") or event.get("unknown", ""), flush=True)
    except httpx.HTTPError as error: print("untrusted", len(revoked), error, flush=True)
    time.sleep(1)
