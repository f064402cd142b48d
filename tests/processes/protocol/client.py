"""Talks to a running daemon as overlay-daemon/docs/client-protocol.md specifies, and prints a line for each step.

If the daemon deviates from the specification, the program ends with a traceback and status 1.
"""

import argparse
import os
import pathlib
import ssl
import struct
import time

from blake3 import blake3
from oap1 import (
    ACK_REQ,
    APP_E2E,
    BEGIN,
    CHUNK,
    CHUNK_RECORD,
    COMP,
    CONTROL,
    END,
    EVENT,
    GAP,
    MAX_FRAME,
    MAX_MESSAGE,
    MESSAGE,
    PUBLISH_SUBSCRIBE,
    REQ,
    RESP,
    START,
    Closed,
    Frame,
    Session,
    connect,
    envelope,
    publish_records,
    publisher_id,
    tls,
)

# OpenSSL supports X25519MLKEM768 from version 3.5 on, and offers it first.
SUPPORTS_HYBRID = ssl.OPENSSL_VERSION_INFO >= (3, 5, 0)
# Requests until the rate limit must have been reached, or must have passed.
ATTEMPTS = 20_000


class Client:
    def __init__(self, at):
        self.at = at
        self.host, port = at.address.rsplit(":", 1)
        self.port = int(port)
        self.tls = tls(at.authorities, at.certificate, at.key)
        self.token = pathlib.Path(at.token).read_bytes().strip()
        self.next_token = pathlib.Path(at.next_token).read_bytes().strip()
        self.tenant = bytes.fromhex(at.tenant.replace("-", "").rjust(32, "0"))

    def session(self):
        session = Session(connect(self.host, self.port, self.tls, self.at.daemon))
        return session, session.hello()

    def frame(self, flags, corr_id, payload=b""):
        return Frame(flags, corr_id, payload, PUBLISH_SUBSCRIBE, self.tenant)

    def subscriber(self, session):
        return self.open_stream(session, {"op": "subscribe", "topics": [self.at.topic]})

    def publisher(self, session):
        return self.open_stream(session, {"op": "publish", "topic": self.at.topic})

    def open_stream(self, session, operation):
        corr_id, answer = session.start(self.token, self.tenant, operation)
        assert answer == self.frame(RESP, corr_id)._replace(code=200), answer
        return corr_id

    def publish(self, session, corr_id, payload, flags=0):
        """Publishes a message and returns its id."""
        for at, record in enumerate(publish_records(payload)):
            first = flags if at == 0 else 0
            session.send(self.frame(REQ | first, corr_id, record))
        return accepted(session.answer(corr_id))

    def message(self, session, corr_id):
        """Receives a whole message. Returns its envelope, payload and id."""
        first = session.event(corr_id)
        assert first.flags & ~APP_E2E == EVENT and first.tenant == self.tenant, first
        kind = first.payload[0]
        header, payload = envelope(first.payload[1:])
        if kind == BEGIN:
            assert payload == b"" and CHUNK < header.size <= MAX_MESSAGE, header
            for index in range(-(-header.size // CHUNK)):
                payload += self.chunk(session, corr_id, header.hash, index)
        else:
            assert kind == MESSAGE and header.size <= CHUNK, (kind, header)
        assert header.size == len(payload) and header.hash == blake3(payload), header
        assert header.topic.decode() == self.at.topic and header.number > 0, header
        assert header.attributes == (1 if first.flags & APP_E2E else 0), header
        return header, payload, header.message_id(self.tenant)

    def chunk(self, session, corr_id, digest, index):
        data = session.event(corr_id).payload
        kind, of, number = struct.unpack_from(">B32sI", data)
        assert (kind, of, number) == (CHUNK_RECORD, digest, index), (kind, of, number)
        return data[37:]


def accepted(answer):
    assert (answer.flags, answer.code, len(answer.payload)) == (RESP, 200, 32), answer
    return answer.payload


def rejected(answer, code, end=False):
    assert answer.code == code and bool(answer.flags & END) == end, answer
    return answer.error()


def raw_zstd(data):
    """A zstd frame with one raw block, a size of two bytes, and no checksum or dictionary."""
    assert 256 <= len(data) <= CHUNK
    block = (len(data) << 3 | 1).to_bytes(3, "little")
    return b"\x28\xb5\x2f\xfd\x60" + struct.pack("<H", len(data) - 256) + block + data


def repeated_zstd(byte, count):
    """A zstd frame with one block that repeats a byte."""
    block = (count << 3 | 1 << 1 | 1).to_bytes(3, "little") + bytes([byte])
    return b"\x28\xb5\x2f\xfd\x60" + struct.pack("<H", count - 256) + block


def says_hello(client):
    session, hello = client.session()
    assert hello["max_frame"] == MAX_FRAME and hello["max_inflight"] > 0, hello
    assert hello["flags_supported"] == 255 and hello["versions"] == [1], hello
    assert "tcp+tls" in hello["transports"] and len(hello["daemon"]["incarnation"]) == 16, hello
    assert isinstance(hello["ua"], str) and hello["daemon"]["name"], hello
    session.close()


def pings(client):
    session, _ = client.session()
    corr_id = session.take_corr_id()
    session.send(Frame(REQ, corr_id, b"sixty-four bytes at most", CONTROL))
    answer = session.answer(corr_id)
    assert (answer.flags, answer.code) == (RESP | END, 200), answer
    assert answer.payload == b"sixty-four bytes at most", answer


def receives_what_it_publishes(client):
    """Small, empty, end-to-end encrypted and chunked messages arrive with the id that was answered."""
    session, _ = client.session()
    events, messages = client.subscriber(session), client.publisher(session)
    before, number = bytes(32), 0
    for payload, flags in ((b"hello", 0), (b"", 0), (b"sealed", APP_E2E), (os.urandom(CHUNK + 1), 0)):
        answered = client.publish(session, messages, payload, flags)
        header, received, computed = client.message(session, events)
        assert (received, computed) == (payload, answered), header
        assert header.attributes == (1 if flags else 0), header
        assert (header.previous, header.number) == (before, number + 1), header
        before, number = answered, header.number
    for corr_id in (messages, events):
        session.send(client.frame(REQ | END, corr_id))
        assert session.answer(corr_id) == client.frame(RESP | END, corr_id)._replace(code=200)
    session.close()


def repeats_a_message(client):
    """A message that is repeated in another session arrives once. Then the publisher goes on."""
    session, _ = client.session()
    events, nonce = client.subscriber(session), os.urandom(16)
    purpose = {"op": "publish", "topic": client.at.topic, "nonce": nonce.hex()}
    first = client.publish(session, client.open_stream(session, purpose), b"first")
    other, _ = client.session()
    again = client.publish(other, client.open_stream(other, purpose), b"first")
    purpose["after"] = {"number": 1, "id": first.hex()}
    second = client.publish(other, client.open_stream(other, purpose), b"second")
    arrived = [client.message(session, events) for _ in range(2)]
    assert again == first and [it[2] for it in arrived] == [first, second], arrived
    assert arrived[0][0].publisher == publisher_id(client.at.identity, nonce), arrived
    past = {"op": "subscribe", "topics": [client.at.topic], "since_ms": 3_600_000}
    history = client.open_stream(other, past)
    gap = other.event(history).payload
    assert gap[:5] == bytes([GAP, 0, 0, 0, 0]), "the daemon can't have the messages of an hour"
    while client.message(other, history)[2] != second:
        pass


def compresses(client):
    session, _ = client.session()
    events, messages = client.subscriber(session), client.publisher(session)
    payload = os.urandom(1_000)
    session.send(client.frame(REQ | COMP, messages, raw_zstd(publish_records(payload)[0])))
    answered = accepted(session.answer(messages))
    _, received, computed = client.message(session, events)
    assert (received, computed) == (payload, answered)
    session.send(client.frame(REQ | COMP, messages, repeated_zstd(MESSAGE, 4_096)))
    rejected(session.answer(messages), 413)
    client.publish(session, messages, b"goes on")


def requests_its_window(client):
    session, _ = client.session()
    messages = client.publisher(session)
    session.send(client.frame(REQ | ACK_REQ, messages, publish_records(b"counted")[0]))
    accepted(session.answer(messages))
    window = session.answer(messages)
    assert (window.flags, window.code) == (RESP, 206), window
    assert window.payload == struct.pack(">I", MAX_MESSAGE), window


def renews_its_tokens(client):
    """Both streams go on with another token. No message is lost or repeated."""
    session, _ = client.session()
    events, messages = client.subscriber(session), client.publisher(session)
    ids = [client.publish(session, messages, b"before")]
    events_after = renewed(client, session, events, drain=False)
    messages_after = renewed(client, session, messages)
    ids.append(client.publish(session, messages_after, b"after"))
    arrived = []
    for _ in ids:
        event = session.next_where(lambda it: it.flags & EVENT and it.corr_id in (events, events_after))
        header, payload = envelope(event.payload[1:])
        arrived.append((header.message_id(client.tenant), payload, event.corr_id == events_after))
    assert [it[:2] for it in arrived] == list(zip(ids, (b"before", b"after"), strict=True)), arrived
    assert arrived[1][2], "an event arrived under the old number after the renewal"
    _, answer = session.start(client.next_token, client.tenant, {"op": "renew", "stream": events})
    rejected(answer, 404, end=True)


def renewed(client, session, old, drain=True):
    """Renews a stream. The new number is answered before the old one ends."""
    purpose = {"op": "renew", "stream": old}
    corr_id, answer = session.start(client.next_token, client.tenant, purpose)
    assert answer == client.frame(RESP, corr_id)._replace(code=200), answer
    if drain:
        assert not any(it.corr_id == old for it in session.waiting), session.waiting
    assert session.answer(old) == client.frame(RESP | END, old)._replace(code=200)
    return corr_id


def is_rejected_for_too_much_data(client):
    """More than 1 MiB: a message at its Begin; a frame at its length, which ends the session."""
    session, _ = client.session()
    messages = client.publisher(session)
    begin = struct.pack(">BQHI32s", BEGIN, 0, 0, MAX_MESSAGE + 1, bytes(32))
    session.send(client.frame(REQ, messages, begin))
    rejected(session.answer(messages), 413)
    client.publish(session, messages, b"goes on")
    ends_with(client, struct.pack(">IHH", MAX_FRAME + 1, 1, REQ).ljust(38, b"\0"), 413)


def is_rejected_for_illegal_frames(client):
    session, _ = client.session()
    messages = client.publisher(session)
    session.send(client.frame(REQ, messages, b"\x07no such record"))
    rejected(session.answer(messages), 400)
    unknown = Frame(REQ | START, session.take_corr_id(), b"{}", 77, client.tenant, client.token)
    for frame in (
        unknown,
        client.frame(REQ | EVENT, messages, b"both"),
        client.frame(REQ, session.take_corr_id(), b"never started"),
        client.frame(EVENT, messages, b"to a daemon"),
        client.frame(RESP, messages, b"to nothing"),
        Frame(REQ, session.take_corr_id(), bytes(65), CONTROL),
    ):
        session.send(frame)
        rejected(session.answer(frame.corr_id), 400, end=frame is unknown)
    client.publish(session, messages, b"goes on")
    ends_with(client, struct.pack(">IHH", 38, 2, REQ).ljust(38, b"\0"), 400)


def ends_with(client, head, code):
    """An invalid frame header is rejected on stream 0 and ends the session."""
    session, _ = client.session()
    session.stream.sendall(head)
    rejected(session.answer(0), code, end=True)
    closes(session)


def closes(session):
    try:
        raise AssertionError(session.receive())
    except (Closed, ssl.SSLEOFError, ConnectionResetError):
        pass


def is_rejected_without_the_right_token(client):
    session, _ = client.session()
    topic = {"op": "publish", "topic": client.at.topic}
    head, claims, signature = client.token.split(b".")
    forged = b".".join((head, claims, signature[::-1]))
    other = {"op": "publish", "topic": client.at.topic + "/not-in-the-token"}
    for token, purpose, code in ((forged, topic, 401), (client.token, other, 403)):
        rejected(session.start(token, client.tenant, purpose)[1], code, end=True)
    never = {"op": "renew", "stream": 9_999}
    rejected(session.start(client.token, client.tenant, never)[1], 404, end=True)
    client.publisher(session)


def is_rejected_above_its_rate(client):
    """Stays below the limit of requests in flight. After `retry_after_ms` it is served again."""
    session, hello = client.session()
    messages = client.publisher(session)
    record = publish_records(b"often")[0]
    together = max(1, hello["max_inflight"] // 2)
    for _ in range(ATTEMPTS // together):
        session.send(*[client.frame(REQ, messages, record)] * together)
        answers = [session.answer(messages) for _ in range(together)]
        over = [it for it in answers if it.code != 200]
        if over:
            break
    else:
        raise AssertionError("there is no rate limit")
    error = [rejected(it, 429) for it in over][-1]
    for _ in range(ATTEMPTS):
        time.sleep(error["retry_after_ms"] / 1_000)
        session.send(client.frame(REQ, messages, record))
        answer = session.answer(messages)
        if answer.code == 200:
            return accepted(answer)
        error = rejected(answer, 429)
    raise AssertionError("not served again")


CONVERSATION = (
    says_hello,
    pings,
    receives_what_it_publishes,
    repeats_a_message,
    compresses,
    requests_its_window,
    renews_its_tokens,
    is_rejected_for_too_much_data,
    is_rejected_for_illegal_frames,
    is_rejected_without_the_right_token,
    is_rejected_above_its_rate,
)


def connects_to_a_daemon_that_requires_hybrid(client):
    """Accepted if this OpenSSL supports the hybrid group, else rejected in the handshake."""
    try:
        session, _ = client.session()
    except ssl.SSLError as error:
        assert not SUPPORTS_HYBRID and "HANDSHAKE_FAILURE" in error.reason, error
        return "rejected"
    assert SUPPORTS_HYBRID, "a session without the hybrid group"
    session.close()
    return "accepted"


def main():
    arguments = argparse.ArgumentParser(description=__doc__)
    arguments.add_argument("what", choices=("conversation", "require-hybrid"))
    for name in (
        "address", "daemon", "authorities", "certificate", "key", "token", "next-token",
        "tenant", "topic", "identity",
    ):
        arguments.add_argument("--" + name, required=True)
    at = arguments.parse_args()
    client = Client(at)
    if at.what == "require-hybrid":
        group = "with" if SUPPORTS_HYBRID else "without"
        print(group, "the hybrid group:", connects_to_a_daemon_that_requires_hybrid(client))
        return
    for step in CONVERSATION:
        step(client)
        print(step.__name__.replace("_", " "), flush=True)


if __name__ == "__main__":
    main()
