"""The views of the shop."""

import json

from django.db import transaction
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.urls import path

from jepsen.drills.django_shop.models import Order
from jepsen.drills.django_shop.tasks import send_invoice, work


def check_out(_: HttpRequest, number: int) -> HttpResponse:
    """Store an order, and enqueue its task. Every tenth transaction is rolled back."""
    with transaction.atomic():
        Order.objects.create(number=number)
        send_invoice.enqueue(number)
        transaction.set_rollback(number % 10 == 0)
    return HttpResponse()


def enqueue(request: HttpRequest) -> HttpResponse:
    """Enqueue a job of the long run in a transaction, and return the id of its result."""
    body = json.loads(request.body)
    with transaction.atomic():
        result = work.enqueue(**body["arguments"])
        transaction.set_rollback(body["rolls_back"])
    return HttpResponse(result.id)


def cancel(request: HttpRequest) -> HttpResponse:
    """Cancel such a job, and return whether it was waiting."""
    was_waiting = work.get_backend().cancel(json.loads(request.body)["id"], running=True)
    return JsonResponse(was_waiting, safe=False)


urlpatterns = [
    path("orders/<int:number>", check_out),
    path("work", enqueue),
    path("cancel", cancel),
]
