"""Imports the driver interface from the paths that 0.1.0 and 0.2.0 documented."""

from flask_jobs.envelope import Envelope
from flask_jobs.history import dump
from flask_jobs.operator_capabilities import PORTION, Promotable
from flask_jobs.pushes import Note, Push
from flask_jobs.store import Store
from flask_jobs.stored import Sizes
from flask_jobs.turns import Quota
from flask_jobs.validation import queue_name

print(PORTION, *(each.__name__ for each in (Envelope, dump, Promotable, Note, Push, Store, Sizes, Quota, queue_name)))
