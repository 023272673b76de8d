DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3"}}
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
INSTALLED_APPS = ["bank"]
MIDDLEWARE = ["bank.urls.middleware"]
ROOT_URLCONF = "bank.urls"
SECRET_KEY = "test"
