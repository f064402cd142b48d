{"apiVersion": "overlay.rustyonions.io/v1alpha1", "kind": "OverlayNode", "metadata": {"name": "json"}, "spec": {"replicas": 2}}
