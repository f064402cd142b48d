"""Frames, records and sessions of OAP/1, written from overlay-daemon/docs/client-protocol.md."""

import json
import socket
import ssl
import struct
from collections import deque
from typing import NamedTuple

from blake3 import blake3

REQ, RESP, EVENT, START, END, ACK_REQ, COMP, APP_E2E = (1 << bit for bit in range(8))
CONTROL, PUBLISH_SUBSCRIBE = 0, 1
HEADER = struct.Struct(">IHHHH16sHQ")
MAX_FRAME = MAX_MESSAGE = 1 << 20
CHUNK = 65_536
MESSAGE, BEGIN, CHUNK_RECORD, GAP = range(4)
MESSAGE_ID = b"rustyonions.io overlay message id v2"
PUBLISHER_ID = b"rustyonions.io overlay publisher id v1"
# Frames that may wait for a reader. More means that the daemon sent what nobody asked for.
MAX_WAITING = 4_096
# Ends a conversation that hangs.
TIMEOUT_SECONDS = 300


class Frame(NamedTuple):
    flags: int
    corr_id: int
    payload: bytes = b""
    app_proto_id: int = PUBLISH_SUBSCRIBE
    tenant: bytes = bytes(16)
    cap: bytes = b""
    code: int = 0

    def encode(self):
        length = HEADER.size + len(self.cap) + len(self.payload)
        head = HEADER.pack(
            length, 1, self.flags, self.code, self.app_proto_id, self.tenant,
            len(self.cap), self.corr_id,
        )
        return head + self.cap + self.payload

    def error(self):
        """The error object of a rejection, checked against the status code."""
        body = json.loads(self.payload)
        assert self.flags & ~END == RESP and self.code >= 400, self
        assert body["code"] == NAMES[self.code], body
        assert body["retryable"] == (self.code in (429, 503)), body
        assert body["corr_id"] == str(self.corr_id), body
        assert ("retry_after_ms" in body) == body["retryable"], body
        return body


NAMES = {
    400: "bad_request",
    401: "unauthorized",
    403: "forbidden",
    404: "not_found",
    413: "payload_too_large",
    429: "quota_exhausted",
    500: "internal",
    503: "unavailable",
}


class Envelope(NamedTuple):
    attributes: int
    topic: bytes
    publisher: bytes
    number: int
    previous: bytes
    headers: bytes
    size: int
    hash: bytes

    def message_id(self, tenant):
        parts = (
            MESSAGE_ID, tenant, bytes([self.attributes]), self.topic, self.publisher,
            struct.pack(">Q", self.number), self.previous, self.headers,
            struct.pack(">I", self.size), self.hash,
        )
        return hash_of_fields(parts)


def hash_of_fields(parts):
    return blake3(b"".join(struct.pack(">I", len(part)) + part for part in parts))


def publisher_id(identity, nonce):
    """Who a client is in the envelope of its messages."""
    return hash_of_fields((PUBLISHER_ID, identity.encode(), nonce))[:16]


def envelope(data):
    """Splits what follows the kind of an event into its envelope and the rest."""
    data = data[16:]  # the origin, for people
    topic_end = 2 + data[1]
    numbers = struct.Struct(">16sQ32sH")
    publisher, number, previous, headers_length = numbers.unpack_from(data, topic_end)
    headers = topic_end + numbers.size
    headers_end = headers + headers_length
    size, digest = struct.unpack_from(">I32s", data, headers_end)
    return (
        Envelope(
            data[0], data[2:topic_end], publisher, number, previous, data[headers:headers_end],
            size, digest,
        ),
        data[headers_end + 36 :],
    )


def publish_records(payload, number=0, headers=b""):
    """The records that publish `payload`."""
    head = struct.pack(">QH", number, len(headers)) + headers
    if len(payload) <= CHUNK:
        return [bytes([MESSAGE]) + head + payload]
    digest = blake3(payload)
    records = [bytes([BEGIN]) + head + struct.pack(">I32s", len(payload), digest)]
    for index, at in enumerate(range(0, len(payload), CHUNK)):
        records.append(struct.pack(">B32sI", CHUNK_RECORD, digest, index) + payload[at : at + CHUNK])
    return records


class Closed(Exception):
    """The daemon closed the session."""


class Session:
    """A session that sends frames and finds received ones by stream."""

    def __init__(self, stream):
        self.stream = stream
        self.stream.settimeout(TIMEOUT_SECONDS)
        self.received = bytearray()
        self.waiting = deque()
        self.next_corr_id = 1

    def take_corr_id(self):
        taken = self.next_corr_id
        self.next_corr_id += 2
        return taken

    def send(self, *frames):
        self.stream.sendall(b"".join(frame.encode() for frame in frames))

    def read(self, length):
        while len(self.received) < length:
            more = self.stream.recv(CHUNK)
            if not more:
                raise Closed
            self.received += more
        taken = bytes(self.received[:length])
        del self.received[:length]
        return taken

    def receive(self):
        head = self.read(HEADER.size)
        length, version, flags, code, proto, tenant, cap_length, corr_id = HEADER.unpack(head)
        assert version == 1 and HEADER.size <= length <= MAX_FRAME and cap_length == 0, head
        return Frame(flags, corr_id, self.read(length - HEADER.size), proto, tenant, b"", code)

    def next_where(self, wanted):
        """Returns the oldest frame for which `wanted` is true, and keeps the others."""
        for at, frame in enumerate(self.waiting):
            if wanted(frame):
                del self.waiting[at]
                return frame
        while not wanted(frame := self.receive()):
            self.waiting.append(frame)
            assert len(self.waiting) <= MAX_WAITING, "frames that nobody asked for"
        return frame

    def answer(self, corr_id):
        return self.next_where(lambda it: it.flags & RESP and it.corr_id == corr_id)

    def event(self, corr_id):
        return self.next_where(lambda it: it.flags & EVENT and it.corr_id == corr_id)

    def hello(self):
        hello = json.dumps({"ua": "python-client/1"}).encode()
        self.send(Frame(REQ, self.take_corr_id(), hello, CONTROL))
        answer = self.answer(1)
        if answer.code != 200:
            raise Closed(answer.error()["message"])
        assert answer.flags == RESP and answer.app_proto_id == CONTROL, answer
        return json.loads(answer.payload)

    def start(self, token, tenant, operation):
        """Opens a stream. Returns its number and the answer."""
        corr_id = self.take_corr_id()
        payload = json.dumps(operation).encode()
        self.send(Frame(REQ | START, corr_id, payload, PUBLISH_SUBSCRIBE, tenant, token))
        return corr_id, self.answer(corr_id)

    def close(self):
        """Sends close_notify and waits for the daemon's."""
        if isinstance(self.stream, ssl.SSLSocket):
            self.stream = self.stream.unwrap()
        self.stream.close()


def connect(host, port, context, daemon):
    """Connects over TLS and checks the SPIFFE id of the daemon."""
    plain = socket.create_connection((host, port), timeout=TIMEOUT_SECONDS)
    stream = context.wrap_socket(plain)
    names = stream.getpeercert().get("subjectAltName", ())
    identities = [name for kind, name in names if kind == "URI"]
    assert [at.split("/pod/")[0] for at in identities] == [daemon], identities
    assert stream.version() == "TLSv1.3", stream.version()
    assert stream.selected_alpn_protocol() == "ron/oap1", stream.selected_alpn_protocol()
    return stream


def tls(authorities, certificate, key):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.load_verify_locations(authorities)
    context.load_cert_chain(certificate, key)
    context.set_alpn_protocols(["ron/oap1"])
    return context
