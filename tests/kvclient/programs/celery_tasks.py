"""Runs the Flask example's function as a task. The broker and the results are folders."""

from celery import Celery
from flask_service import visit

app = Celery(broker="filesystem://", backend="file://results")
app.conf.broker_transport_options = {"data_folder_in": "queue", "data_folder_out": "queue"}
app.conf.worker_prefetch_multiplier = 0
task = app.task(name="visit")(visit)
