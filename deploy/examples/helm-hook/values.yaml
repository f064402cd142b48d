# The name of the ConfigMap to wait for. An OverlayNode in the release's namespace must list it in spec.values.configMaps.
configMap: ""

# The operator's image. Use the version that your cluster runs.
image: registry.invalid/rustyonions/overlay-operator:0.13.0
