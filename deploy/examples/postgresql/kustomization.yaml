# The relay of overlay-daemon/docs/postgresql.md. It needs the database's address in a Secret:
#
#   kubectl create secret generic prices-relay --from-literal url=postgresql://USER:PASSWORD@HOST/DATABASE
#   kubectl apply -k deploy/examples/postgresql
#
# With the Prometheus operator, also apply monitor.yaml.
resources: [app.yaml]
images:
  # The image that you have built from the Dockerfile.
  - {name: overlay-relay, newName: registry.example.org/overlay-relay, newTag: 0.13.0}
