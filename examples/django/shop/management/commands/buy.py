from django.core.management.base import BaseCommand
from django.db import transaction

from shop.models import Order, Product


class Command(BaseCommand):
    help = "Orders one unit of a product, if it is in stock."

    def add_arguments(self, parser):
        parser.add_argument("name")
        parser.add_argument("--lock", action="store_true", help="lock the product's row")

    @transaction.atomic
    def handle(self, name, lock, **options):
        products = Product.objects.select_for_update() if lock else Product.objects
        product = products.get(name=name)
        if product.stock == 0:
            return "sold out"
        product.stock -= 1
        product.save()
        return f"ordered {Order.objects.create(product=product).id}"
