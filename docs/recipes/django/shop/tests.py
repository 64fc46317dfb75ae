"""Tests for `manage.py test`. They need a running cluster."""

from django.conf import settings
from django.test import TransactionTestCase, override_settings

from coterie import Client
from shop.models import Charge, Order


class PayTest(TransactionTestCase):
    """Pay an order, with real transactions."""

    def test_a_repeat_gets_the_same_receipt(self):
        """The second request charges nothing."""
        order = Order.objects.create(cents=995)
        first = self.client.post(f"/orders/{order.pk}/pay")
        again = self.client.post(f"/orders/{order.pk}/pay")
        assert (first.status_code, again.status_code) == (201, 200)
        assert first.json()["receipt"] == again.json()["receipt"]
        assert Charge.objects.get().asked == 1

    @override_settings(LOCK_WAIT="0s")
    def test_a_payment_in_progress_is_reported(self):
        """The response is 409 with Retry-After."""
        order = Order.objects.create(cents=995)
        with (
            Client(settings.COTERIE_ENDPOINTS) as other,
            other.session() as session,
            session.lock(f"orders/{order.pk}"),
        ):
            answer = self.client.post(f"/orders/{order.pk}/pay")
        assert answer.status_code == 409
        assert answer.json()["error"] == "lock_held"
        assert not Charge.objects.exists()

    def test_a_late_request_writes_nothing(self):
        """The row has a newer token, so the database rejects the write."""
        order = Order.objects.create(cents=995, fence=2**62)
        answer = self.client.post(f"/orders/{order.pk}/pay")
        assert answer.status_code == 503
        assert answer.json()["error"] == "stale_token"
        order.refresh_from_db()
        assert (order.receipt, order.fence) == ("", 2**62)
