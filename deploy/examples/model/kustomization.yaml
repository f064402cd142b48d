# kubectl apply -k deploy/examples/model
resources: [app.yaml]
configMapGenerator:
  - name: model-example
    files: [replica.py, release.py, v1.json, v2.json]
