"""An application that uses the blocking SDK at import, and then in Django views, an ASGI application and Celery tasks."""

import json
import os
import threading

from pilotfish import Sidecar

sidecar = Sidecar(timeout_s=60)
with sidecar.lock("start"):  # with --preload and in Celery, this happens before the fork
    sidecar.counter("starts").add()


def work() -> int:
    """Count under a lock, without an atomic operation."""
    with sidecar.lock("count", ttl_s=60):
        item = sidecar.kv.get("count")
        count = 1 if item is None else int(item.text) + 1
        sidecar.kv.put("count", str(count))
    return count


def query_database() -> int:
    from django.db import connection

    if os.environ.get("WITHOUT_DATABASE"):
        return 1
    with connection.cursor() as cursor:
        return cursor.execute("select 1").fetchone()[0]


def wsgi():
    from django.conf import settings
    from django.core.wsgi import get_wsgi_application
    from django.http import JsonResponse
    from django.urls import path

    def count(request):
        return JsonResponse([work(), query_database()], safe=False)

    def refresh(request):
        """The loader of a stale object runs in the background, and may use the database."""
        loaded, cards = threading.Event(), sidecar.objects.namespace("cards")
        cards.put("card", 0, ttl_s=0.001, stale_s=600)
        while not loaded.wait(0.01):
            cards.get_or_load("card", lambda: query_database() and loaded.set())
        return JsonResponse([], safe=False)

    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
    settings.configure(ROOT_URLCONF=(path("count", count), path("refresh", refresh)), ALLOWED_HOSTS=["*"], DATABASES={"default": database})
    return get_wsgi_application()


async def asgi(scope, receive, send):
    """Calls the blocking client from the server's event loop."""
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": json.dumps([work(), 1]).encode()})


if broker := os.environ.get("BROKER"):
    from celery import Celery

    celery = Celery(broker=broker)
    celery.task(name="work")(work)
