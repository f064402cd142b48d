# kubectl apply -k deploy/examples/model
resources: [app.yaml]
configMapGenerator:
  - name: model-example
    files: [replica.py]
  - name: model-original
    files: [v1/weights.json]
