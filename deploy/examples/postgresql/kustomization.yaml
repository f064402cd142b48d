# The relay of overlay-daemon/docs/postgresql.md. It needs the database's address in a Secret:
#
#   kubectl create secret generic prices-relay --from-literal url=postgresql://USER:PASSWORD@HOST/DATABASE
#   kubectl apply -k deploy/examples/postgresql
resources: [app.yaml]
configMapGenerator:
  - name: prices-relay
    files: [relay.py, requirements.txt]
