"""Prices, with a cache that each saved row invalidates. Web servers and Celery load this before they fork."""

import os
from enum import Enum

from django.conf import settings
from django.db import models, transaction
from django.db.models.signals import post_save
from django.dispatch import receiver
from first_read import first_read
from rustyonions_overlay import Client


class Topic(str, Enum):  # noqa: UP042  # Unlike a StrEnum, its str() is not its value.
    PRICES = "shop.prices"


class Price(models.Model):
    product = models.TextField(primary_key=True)
    cents = models.IntegerField()


loads = []


def load(product):
    loads.append(product)
    return Price.objects.get(product=product).cents


client = Client.in_memory() if settings.TESTING else Client()
prices = client.cache(Topic.PRICES, load, ttl=3600)
flags = client.watch("shop/*")


@receiver(post_save, sender=Price)
def invalidate_after_the_commit(instance, **_):
    transaction.on_commit(lambda: prices.invalidate(instance.product))


@transaction.atomic
def set_price(cents):
    Price(product="tea", cents=cents).save()


def report():
    sale = first_read(flags, "shop/sale")
    loads.clear()
    price = prices.get("tea")
    return {"worker": os.getpid(), "price": price, "is_cached": not loads, "first_sale": sale}
