# See operator/docs/rollouts.md#let-helm-fail.
apiVersion: v2
name: helm-hook
description: Makes helm upgrade fail unless all pods apply the new version of a ConfigMap
type: application
version: 0.1.0
