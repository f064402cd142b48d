"""A Django project with Celery. Its database is in the current folder."""
