import os
import sys

SECRET_KEY = "only for tests"
ALLOWED_HOSTS = ["127.0.0.1"]
INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "shop.web"
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.sqlite", "OPTIONS": {"timeout": 60}}}
CELERY_BROKER_URL = CELERY_RESULT_BACKEND = os.environ.get("REDIS_URL")
TESTING = "test" in sys.argv
