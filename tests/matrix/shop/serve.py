"""Serves the app on the given port. Monkey-patching has to precede the import of the app."""

import os
import sys

address = ("127.0.0.1", int(sys.argv[1]))

match os.environ.get("SHOP_SERVER"):
    case "gevent":
        from gevent import monkey

        monkey.patch_all()
        from app import create_app
        from gevent.pywsgi import WSGIServer

        WSGIServer(address, create_app()).serve_forever()
    case "eventlet":
        import eventlet

        eventlet.monkey_patch()
        from app import create_app
        from eventlet import wsgi

        wsgi.server(eventlet.listen(address), create_app())
    case _:
        from app import create_app

        create_app().run(*address)
