apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: quic
spec:
  transports:
    quic:
      enabled: true
      port: 9501
  peers:
    transport: QUIC
