"""A Django application with sessions, on the listening socket whose descriptor is the argument."""

import socket
import sys

import uvicorn
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.http import HttpResponse
from django.urls import path
from django.views.decorators.cache import cache_control


def sign_in(request, user):
    request.session["user"] = user
    return HttpResponse()


def chats(request):
    user = request.session.get("user")
    return HttpResponse(f"the chats of {user}") if user else HttpResponse(status=401)


def home(request):
    """Reads no session, so Django sends no Vary."""
    return HttpResponse("welcome back" if settings.SESSION_COOKIE_NAME in request.COOKIES else "welcome")


@cache_control(public=True, max_age=60)
def logo(request):
    return HttpResponse("logo")


if __name__ == "__main__":
    settings.configure(
        ROOT_URLCONF=__name__,
        ALLOWED_HOSTS=["*"],
        SECRET_KEY="only for tests",
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    )
    urlpatterns = [path("sign-in/<user>", sign_in), path("chats", chats), path("home", home), path("logo", logo)]
    config = uvicorn.Config(get_asgi_application(), log_level="error", lifespan="off")
    uvicorn.Server(config).run([socket.socket(fileno=int(sys.argv[1]))])
