from celery import Celery
from django.apps import apps

app = Celery()
app.config_from_object("django.conf:settings", namespace="CELERY")


@app.task(name="report")
def report():
    return apps.get_app_config("shop").models_module.report()


@app.task(name="set_price")
def set_price(cents):
    apps.get_app_config("shop").models_module.set_price(cents)
