"""A custom driver can subclass the library's errors as it likes."""

from flask_jobs import StoreRefused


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
