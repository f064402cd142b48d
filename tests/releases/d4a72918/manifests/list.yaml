apiVersion: v1
kind: List
items:
  - {apiVersion: overlay.rustyonions.io/v1alpha1, kind: OverlayNode, metadata: {name: first}, spec: {}}
  - {apiVersion: overlay.rustyonions.io/v1alpha1, kind: OverlayNode, metadata: {name: second}, spec: {}}
