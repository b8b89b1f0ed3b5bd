"""Example webhook target (see docs/targets/webhook.md) for subscribers in SQLite. Uses only the standard library."""
import base64, hmac, http.server, json, os, sqlite3, ssl, time

KEY = base64.b64decode(os.environ["SIGNING_KEY"].removeprefix("whsec_"))

def erase(db, emails):
    rows = [db.execute("DELETE FROM subscriber WHERE email = ?", [email]).rowcount for email in emails]
    return "erased" if any(rows) else "not-found"

def probe(db, emails):
    rows = [db.execute("SELECT 1 FROM subscriber WHERE email = ?", [email]).fetchone() for email in emails]
    return "still-there" if any(rows) else "gone"

def opt_out(db, emails, purposes):
    sql = "INSERT OR REPLACE INTO opt_out SELECT email, ? FROM subscriber WHERE email = ?"
    rows = [db.execute(sql, [purpose, email]).rowcount for email in emails for purpose in purposes]
    return "applied" if any(rows) else "not-found"

def correct(db, emails, values):
    if set(values) != {"name"}:  # staff type the field names, so never put one into SQL
        return "refused"
    rows = [db.execute("UPDATE subscriber SET name = ? WHERE email = ?", [values["name"], email]).rowcount for email in emails]
    return "applied" if any(rows) else "not-found"

def resolve(emails):  # an error must fail the call, because an empty list means that there is no account
    with sqlite3.connect(os.environ["DATABASE"]) as db:
        return [{"id": row[0]} for email in emails for row in db.execute("SELECT id FROM account WHERE email = ? LIMIT 50", [email])]

HANDLERS = {"/erase": erase, "/probe": probe, "/opt-out": opt_out, "/correct": correct}

class Service(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body, at = self.rfile.read(int(self.headers["Content-Length"])), self.headers["webhook-timestamp"]
        signature = hmac.digest(KEY, f"{self.headers['webhook-id']}.{at}.".encode() + body, "sha256")
        signature = "v1," + base64.b64encode(signature).decode()
        signed = any(hmac.compare_digest(signature, given) for given in self.headers["webhook-signature"].split())
        if not signed or abs(time.time() - int(at)) > 300:
            return self.send_error(401)
        if self.path not in [*HANDLERS, "/resolve"]:
            return self.send_error(404)
        answers = []
        for person in json.loads(body)["people"]:
            if self.path == "/resolve":
                answers.append({"id": person["id"], "accounts": resolve(person["identifiers"]["email"])})
                continue
            change = {key: person[key] for key in ("purposes", "values") if key in person}
            try:
                with sqlite3.connect(os.environ["DATABASE"]) as db:  # one transaction per data subject
                    state = HANDLERS[self.path](db, person["identifiers"]["email"], **change)
            except sqlite3.Error:
                state = "still-there" if self.path == "/probe" else "refused"
            answers.append({"id": person["id"], "state": state})
        answer = json.dumps({"people": answers}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

server = http.server.ThreadingHTTPServer((os.environ.get("HOST", ""), 8443), Service)
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("tls.crt", "tls.key")
server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()
