"""The project's own tests, which have no sidecar."""

from django.test import TestCase

from .models import client, prices, set_price


class ShopTest(TestCase):
    def test_a_saved_price_replaces_the_cached_one(self):
        for cents in [3, 4]:
            with self.captureOnCommitCallbacks(execute=True):
                set_price(cents)
            with self.assertNumQueries(1):
                self.assertEqual([prices.get("tea"), prices.get("tea")], [cents, cents])

    def test_a_flag_is_seen_at_once(self):
        prices.clear()
        set_price(3)
        client.set("shop/sale", 20)
        self.assertEqual(self.client.get("/").json()["first_sale"], 20)
