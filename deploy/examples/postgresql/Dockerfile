# Builds the image of the relay:
#
#   docker build -t registry.example.org/overlay-relay:0.13.0 deploy/examples/postgresql
FROM docker.io/library/python:3.15-slim
COPY requirements.txt /app/
RUN python -m pip install --no-cache-dir --root-user-action=ignore --requirement /app/requirements.txt
COPY relay.py database.py health.py /app/
# The files keep the modes that they have in your clone.
RUN chmod -R a+rX /app
USER 65532:65532
ENTRYPOINT ["python", "/app/relay.py"]
