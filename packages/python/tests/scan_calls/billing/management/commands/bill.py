from billing.models import Invoice
from django.core.management import BaseCommand


class Command(BaseCommand):
    def handle(self, **options):
        if not Invoice.objects.filter(month=1).exists():
            Invoice.objects.create(month=1)
