"""A custom driver can subclass the library's errors as it likes."""

from flask_jobs import ConnectionLost, StoreRefused
from flask_jobs.errors import Stored


class HttpError(Exception):
    def __init__(self, *args, status):
        super().__init__(*args)
        self.status = status


def test_a_refusal_passes_keywords_to_another_base_class():
    class Unavailable(StoreRefused, HttpError):
        pass

    assert Unavailable("The service is down.", status=503).status == 503


def test_a_subclass_can_say_that_its_refusals_are_temporary():
    class Throttled(StoreRefused):
        is_temporary = True

    assert Throttled("Slow down.").is_temporary


def test_a_lost_connection_with_its_own_constructor_has_an_unknown_outcome():
    class HostDown(ConnectionLost):
        def __init__(self, host):
            Exception.__init__(self, host)

    assert HostDown("locks").stored is Stored.UNKNOWN
