"""Django, and unchanged queues of jobs, on the library for Python."""

import sys

import pytest
from celery import Celery
from mesh import DEADLINE, free_port, until
from redis import Redis
from rq import Queue
from servers import ask, assert_all_have_seen, gunicorn, run, start, until_all_workers

DJANGO = [sys.executable, "-m", "django"]
SETTINGS = {"DJANGO_SETTINGS_MODULE": "shop.settings"}


@pytest.fixture
def redis_url(world, sidecar):
    port = str(free_port())
    server = start(world, sidecar, ["redis-server", "--bind", "127.0.0.1", "--port", port, "--save", ""])
    until(lambda: "Ready to accept connections" in server.log())
    return f"redis://127.0.0.1:{port}"


@pytest.fixture
def shop(world, sidecar, redis_url):
    """Fills the database and sets the sale. Returns the variables of the project's programs."""
    run(world, sidecar, [*DJANGO, "migrate", "--run-syncdb"], **SETTINGS)
    run(world, sidecar, [*DJANGO, "shell", "--command=from shop.models import set_price; set_price(3)"], **SETTINGS)
    sidecar.write("PUT", "/values/shop/sale", 20)
    return SETTINGS | {"REDIS_URL": redis_url}


@pytest.fixture
def task(redis_url):
    """A function that runs a task of Celery, and returns its result."""
    with Celery(broker=redis_url, backend=redis_url, set_as_current=False) as app:
        yield lambda name, *arguments: app.send_task(name, arguments).get(DEADLINE)


def start_celery(world, sidecar, shop, *options):
    quiet = ["--without-mingle", "--without-gossip", "--without-heartbeat", "--hostname=worker@localhost"]
    start(world, sidecar, [sys.executable, "-m", "celery", "--app=shop.tasks", "worker", *quiet, *options], **shop)


def test_django_and_celery_invalidate_each_other(world, sidecar, bystander, shop, task):
    _, url = gunicorn(world, sidecar, "django.core.wsgi:get_wsgi_application()", 2, **shop)
    start_celery(world, bystander, shop, "--concurrency=1")
    witness = bystander.witness("shop.prices")

    def until_all_have_cached(price):
        until_all_workers(url, 2, price=price, is_cached=True)
        until(lambda: {"price": price, "is_cached": True}.items() <= task("report").items())

    until_all_have_cached(3)
    task("set_price", 4)
    until_all_have_cached(4)
    ask("POST", f"{url}/5")
    until_all_have_cached(5)
    until(lambda: [message["data"] for message in witness.messages()] == [["tea"], ["tea"]])


def test_the_first_task_of_each_worker_of_celery_has_its_flags(world, sidecar, shop, task):
    start_celery(world, sidecar, shop, "--concurrency=2", "--max-tasks-per-child=1")
    reports = [task("report") for _ in range(5)]
    assert len({report["worker"] for report in reports}) == 5
    assert_all_have_seen([report["first_sale"] for report in reports], 20)


def test_the_tests_of_django_need_no_sidecar(world, sidecar):
    assert "Ran 2 tests" in run(world, sidecar, [*DJANGO, "test", "shop"], OVERLAY_URL="", **SETTINGS)


def test_each_job_of_rq_has_its_flags_and_sends_its_invalidation(world, sidecar, bystander, redis_url):
    sidecar.write("PUT", "/values/rq/sale", 20)
    witness = bystander.witness("rq")
    keys = list("abcde")
    with Redis.from_url(redis_url) as redis:
        jobs = [Queue(connection=redis).enqueue("rq_jobs.job", key) for key in keys]
        worker = "import rq_jobs, rq.cli; rq.cli.main()"
        run(world, sidecar, [sys.executable, "-c", worker, "worker", "--burst", f"--url={redis_url}"])
        assert_all_have_seen([job.return_value() for job in jobs], 20)
    until(lambda: [message["data"] for message in witness.messages()] == [[key] for key in keys])
