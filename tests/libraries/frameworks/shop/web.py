from django.http import JsonResponse
from django.urls import path

from . import models


def change(request, cents):
    models.set_price(cents)
    return JsonResponse({})


urlpatterns = [path("", lambda request: JsonResponse(models.report())), path("<int:cents>", change)]
