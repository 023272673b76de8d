"""Ordinary tests, which send one request at a time."""

from django.test import TestCase

from shop.models import Order, Product


class BuyTest(TestCase):
    def setUp(self):
        Product.objects.create(name="ticket", stock=1)

    def assert_sells_once(self, path):
        self.assertEqual(self.client.post(path).status_code, 201)
        self.assertEqual(self.client.post(path).status_code, 409)
        self.assertEqual(Order.objects.count(), 1)

    def test_buy(self):
        self.assert_sells_once("/buy/ticket")

    def test_buy_with_row_lock(self):
        self.assert_sells_once("/buy-with-row-lock/ticket")
