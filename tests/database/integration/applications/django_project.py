"""Usage: python django_project.py URL FOLDER. Migrates and uses a small Django project, and prints its results as JSON."""

import json
import sys
from pathlib import Path
from urllib.parse import urlsplit

import django
from django.conf import settings
from django.core.management import call_command
from django.db import IntegrityError, connection, transaction
from django.db.models import Avg, Count, Exists, F, Max, OuterRef, Q, Subquery

MODELS = """from django.db import models
class Tag(models.Model):
    name = models.CharField(max_length=20, unique=True)
class Order(models.Model):
    customer = models.ForeignKey("auth.User", models.CASCADE)
    tag = models.ForeignKey(Tag, models.SET_NULL, null=True)
    total = models.DecimalField(max_digits=8, decimal_places=2)
    details = models.JSONField(default=dict)
class Line(models.Model):
    customer = models.ForeignKey("auth.User", models.CASCADE)
    order = models.ForeignKey(Order, models.CASCADE)
    sku = models.CharField(max_length=20, db_index=True)
    class Meta:
        unique_together = [("customer", "order", "sku")]
"""

url, folder = urlsplit(sys.argv[1]), Path(sys.argv[2])
(folder / "shop").mkdir(parents=True)
(folder / "shop" / "__init__.py").touch()
(folder / "shop" / "models.py").write_text(MODELS)
sys.path.insert(0, str(folder))
database = {"NAME": url.path[1:], "USER": url.username, "PASSWORD": url.password, "HOST": url.hostname, "PORT": url.port}
settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **database}},
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "shop"],
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
)
django.setup()
call_command("makemigrations", "shop", verbosity=0)
call_command("migrate", verbosity=0)

from django.contrib.auth.models import User  # noqa: E402
from django.db import models  # noqa: E402
from shop.models import Line, Order, Tag  # noqa: E402

with transaction.atomic():
    tags = [Tag.objects.create(name=name) for name in ("gift", "rush")]
    users = User.objects.bulk_create(User(username=f"user{n}") for n in range(8))
    orders = Order.objects.bulk_create(Order(customer=users[n % 8], tag=tags[n % 2], total=n, details={"n": n}) for n in range(24))
    Line.objects.bulk_create(Line(customer=order.customer, order=order, sku=f"sku{n}") for order in orders for n in range(order.total % 3))
results = {"ids match rows": [Order.objects.get(pk=order.pk).details for order in orders]}
for order in orders[:6]:
    order.total += 100
Order.objects.bulk_update(orders[:3], ["total"])
orders[3].save()
Order.objects.filter(tag__name="rush", total__lt=10).update(total=F("total") + 50)
try:
    with transaction.atomic():
        users[0].delete()
        Line.objects.create(customer=users[2], order=orders[2], sku="sku0")
except IntegrityError as error:
    results["duplicate"] = error.__cause__.diag.constraint_name
results["deleted"] = [users[7].delete(), tags[0].delete(), Order.objects.filter(Q(total=20) | Q(line__sku="none")).delete()]

note = models.CharField(max_length=10, default="none", null=True, db_index=True)
note.set_attributes_from_name("note")
with connection.schema_editor() as editor:
    editor.add_field(Order, note)
with connection.schema_editor() as editor:
    editor.alter_unique_together(Line, [("customer", "order", "sku")], [])
latest = Order.objects.filter(customer=OuterRef("pk")).order_by("-total").values("total")[:1]
queries = {
    "page": Order.objects.order_by("-total", "customer__username").values_list("total", "customer__username", "tag__name")[2:7],
    "lines per order": Order.objects.annotate(lines=Count("line")).order_by("total").values_list("total", "details", "lines"),
    "per user": User.objects.annotate(n=Count("order"), top=Subquery(latest)).order_by("username").values_list("username", "n", "top"),
    "per tag": Order.objects.values("tag__name").annotate(mean=Avg("total"), top=Max("total")).order_by("tag__name"),
    "exists": Order.objects.filter(~Exists(Line.objects.filter(order=OuterRef("pk")))).order_by("total").values_list("total"),
    "iterator": Order.objects.order_by("total").values_list("total").iterator(chunk_size=5),
}
results |= {name: list(query) for name, query in queries.items()}
with connection.cursor() as cursor:
    results["tables"] = sorted(map(list, connection.introspection.get_table_list(cursor)))
    results["constraints"] = [
        sorted(connection.introspection.get_constraints(cursor, table).items()) for table in ("shop_order", "shop_line")
    ]
fixture = str(folder / "orders.json")
call_command("dumpdata", "shop", output=fixture, verbosity=0)
Order.objects.all().delete()
call_command("loaddata", fixture, verbosity=0)
results["reloaded"] = [Order.objects.count(), Line.objects.count()]
call_command("migrate", "shop", "zero", verbosity=0)
print(json.dumps(results, default=str))
