"""A service that imitates Sentinel only has to report the fields that redis-py reads."""

import socketserver
import threading
from urllib.parse import urlsplit

from flask import Flask

from flask_jobs import Jobs

app = Flask(__name__)
app.secret_key = "secret"
app.config.from_prefixed_env()
connection = app.config["JOBS_CONNECTIONS"]["redis"]
primary = urlsplit(connection["url"])

STATE = ["name", "jobs", "ip", primary.hostname, "port", primary.port, "flags", "master", "num-other-sentinels", 0]
REPLIES = {b"MASTERS": [STATE], b"REPLICAS": [], b"GET-MASTER-ADDR-BY-NAME": [primary.hostname, primary.port]}


def encode(reply):
    if isinstance(reply, list):
        return f"*{len(reply)}\r\n" + "".join(map(encode, reply))
    return f"${len(str(reply))}\r\n{reply}\r\n"


class DiscoveryService(socketserver.StreamRequestHandler):
    def handle(self):
        while header := self.rfile.readline():
            lines = [self.rfile.readline().strip() for _ in range(2 * int(header[1:]))]
            self.wfile.write(encode(REPLIES.get(lines[3], "OK")).encode())


service = socketserver.ThreadingTCPServer(("127.0.0.1", 0), DiscoveryService)
service.daemon_threads = True
threading.Thread(target=service.serve_forever, daemon=True).start()
connection["url"] = f"redis+sentinel://127.0.0.1:{service.server_address[1]}/jobs{primary.path}"
jobs = Jobs(app)


@jobs.task("greet")
def greet():
    print("Hello!")


with app.app_context():
    jobs.dispatch(greet())
    jobs.work_one()
    jobs.close()
