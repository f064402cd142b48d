apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: tor
spec:
  transports:
    tor:
      enabled: true
      socksAddress: tor.tor-system.svc:9050
      port: 9501
      timeouts:
        handshake: 90s
  peers:
    static:
      - name: far
        address: bbcmkwiazzvvvzqasb2i3nzlmxtj6ydzzmqzhzgj5kszhd42ee4dcyad.onion:9500
        transport: Tor
      - name: near
        address: "[2001:db8::1]:9500"
