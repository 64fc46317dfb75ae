"""A small Django shop that knows nothing about the gate. It logs each request with its cookies."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from typing import Any

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse, HttpResponseRedirect, JsonResponse
from django.middleware.csrf import get_token
from django.urls import path
from django.views.decorators.cache import cache_page
from django.views.decorators.csrf import csrf_exempt

settings.configure(
    SECRET_KEY="of a test",
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["shop.test"],
    MIDDLEWARE=[
        f"{__name__}.log_requests",
        "django.middleware.security.SecurityMiddleware",
        "django.middleware.common.CommonMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
    ],
    SECURE_PROXY_SSL_HEADER=("HTTP_X_FORWARDED_PROTO", "https"),
    SECURE_HSTS_SECONDS=60,
    CSRF_COOKIE_SECURE=True,
)

_PAGE = """<!doctype html><link rel="stylesheet" href="/static/shop.css"><h1>Tickets</h1>
<img src="/static/logo.svg"><output></output>
<form method="post" action="/order"><input name="seat" aria-label="Seat">
<input type="hidden" name="csrfmiddlewaretoken" value="{token}"><button>Buy</button></form>
<script>
const statuses = [];
async function poll() {{
  const headers = {{"X-CSRFToken": "{token}", "Content-Type": "application/json"}};
  const response = await fetch("/seats", {{method: "POST", headers, body: "[7]"}});
  statuses.push(response.status);
  document.querySelector("output").value = await response.text();
}}
setInterval(poll, 250);
</script>"""
_ASSETS = {
    "shop.css": ("h1 { color: rgb(1, 2, 3) }", "text/css"),
    "logo.svg": ('<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9"/>', "image/svg+xml"),
}
_paid: set[str] = set()


def log_requests(respond: Callable[[Any], Any]) -> Callable[[Any], Any]:
    def logged(request: Any) -> Any:
        # As one text, because the parts of a `print` can mix with those of another thread.
        print(f"request: {json.dumps([request.path, request.COOKIES])}\n", end="", flush=True)
        return respond(request)

    return logged


def home(request: Any) -> HttpResponse:
    return HttpResponse(_PAGE.format(token=get_token(request)))


@cache_page(600)
def asset(_: Any, name: str) -> HttpResponse:
    text, kind = _ASSETS[name]
    return HttpResponse(text, content_type=kind)


def seats(request: Any) -> JsonResponse:
    return JsonResponse({"free": json.loads(request.body)})


def order(request: Any) -> HttpResponse:
    shop = request.build_absolute_uri("/")
    return HttpResponseRedirect(f"{os.environ['BANK']}?seat={request.POST['seat']}&shop={shop}")


@csrf_exempt
def webhook(request: Any) -> HttpResponse:
    _paid.add(request.POST["seat"])
    return HttpResponse(status=204)


@csrf_exempt
def back_from_bank(request: Any) -> HttpResponse:
    seat = request.POST["seat"]
    return HttpResponse(f"<h1>Seat {seat} is {'paid' if seat in _paid else 'not paid'}</h1>")


urlpatterns = [
    path("", home),
    path("static/<name>", asset),
    path("seats", seats),
    path("order", order),
    path("bank/webhook", webhook),
    path("bank/return", back_from_bank),
]
application = get_wsgi_application()
