"""The test settings of Spirit's project template, without a generated project or a task queue."""

from spirit.extra.project_template.project_name.settings import test
from spirit.extra.project_template.project_name.settings.test import *  # noqa: F403

INSTALLED_APPS = [app for app in test.INSTALLED_APPS if app != "huey.contrib.djhuey"]
ROOT_URLCONF = "spirit.extra.project_template.project_name.urls"
WSGI_APPLICATION = None
ST_UPLOAD_FILE_ENABLED = False  # Uploads need the system library libmagic.
