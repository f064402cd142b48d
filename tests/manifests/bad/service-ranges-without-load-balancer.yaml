# names: spec.service.loadBalancerSourceRanges
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: bad
spec:
  service: {loadBalancerSourceRanges: [192.0.2.0/24]}
