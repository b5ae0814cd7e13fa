"""Runs the Flask example's function as a task. The broker and the results are folders."""

import os

from celery import Celery
from celery.signals import worker_process_init
from flask_service import kv, visit

app = Celery(broker="filesystem://", backend="file://results")
app.conf.broker_transport_options = {"data_folder_in": "queue", "data_folder_out": "queue"}
app.conf.worker_prefetch_multiplier = 0
task = app.task(name="visit")(visit)


@worker_process_init.connect
def register(**_):
    if os.environ.get("REGISTERS"):
        kv.registration(f"workers/{os.getpid()}", "", ttl_s=600).start()
