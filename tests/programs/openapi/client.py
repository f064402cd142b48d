"""Uses a sidecar through the package `overlay`, which openapi-python-client has generated from its description."""

import os
import unittest
from io import BytesIO
from pathlib import Path

from overlay import AuthenticatedClient, models
from overlay.api.default import (
    begin_replace,
    delete_prefix,
    delete_value,
    describe_value,
    extend_object,
    fill_values,
    get_object,
    get_value,
    has_object,
    list_values,
    publish,
    put_object,
    remove_object,
    replace_values,
    set_value,
)
from overlay.types import File

TOKEN = Path(os.environ["OVERLAY_TOKEN_FILE"]).read_text().strip()
CLIENT = AuthenticatedClient(os.environ["OVERLAY_URL"], token=TOKEN, raise_on_unexpected_status=True)
LARGE = bytes(range(256)) * 400


def listed(prefix: str) -> dict[str, object]:
    return {value.key: value.data for value in list_values.sync(client=CLIENT, key=[prefix]).values}


class GeneratedClient(unittest.TestCase):
    def test_a_value_is_read_as_it_was_set(self) -> None:
        for content in (b"", b"\xff\x00", LARGE):
            self.assertEqual(set_value.sync("a/b c", client=CLIENT, body=File(BytesIO(content))).key, "a/b c")
            self.assertEqual(get_value.sync("a/b c", client=CLIENT).payload.read(), content)
        self.assertEqual(get_value.sync("a/b c", client=CLIENT, range_="bytes=1-3").payload.read(), LARGE[1:4])
        delete_value.sync("a/b c", client=CLIENT)
        self.assertEqual(get_value.sync("a/b c", client=CLIENT).status, 404)

    def test_a_prefix_is_filled_replaced_and_deleted(self) -> None:
        fill_values.sync(client=CLIENT, body=models.FillValuesJsonBody.from_dict({"flags/a": True}))
        self.assertEqual(listed("flags/*"), {"flags/a": True})
        self.assertEqual(get_value.sync("flags/a", client=CLIENT).payload.read(), b"true")
        version = begin_replace.sync(client=CLIENT, prefix="flags/*").version
        body = models.ReplaceValuesJsonBody.from_dict({"flags/b": [1]})
        replace_values.sync(client=CLIENT, prefix="flags/*", version=version, body=body)
        self.assertEqual(listed("flags/*"), {"flags/b": [1]})
        delete_prefix.sync(client=CLIENT, prefix="flags/*")
        self.assertEqual(listed("flags/*"), {})

    def test_an_object_is_stored_extended_and_removed(self) -> None:
        stored = put_object.sync(client=CLIENT, body=File(BytesIO(b"object")))
        self.assertEqual(get_object.sync(stored.name, client=CLIENT).payload.read(), b"object")
        self.assertGreater(extend_object.sync(stored.name, client=CLIENT, ttl="2h").expires, stored.expires)
        remove_object.sync(stored.name, client=CLIENT)
        self.assertEqual(has_object.sync_detailed(stored.name, client=CLIENT).status_code, 404)

    def test_a_message_is_published(self) -> None:
        for body in (File(BytesIO(b"hello")), models.PublishJsonBody.from_dict({"a": 1})):
            self.assertIsInstance(publish.sync("room/#", client=CLIENT, body=body), models.Accepted)

    def test_errors_are_expected(self) -> None:
        self.assertIsInstance(get_value.sync("a*b", client=CLIENT), models.Problem)
        self.assertEqual(describe_value.sync_detailed("a*b", client=CLIENT).status_code, 400)


unittest.main()
