"""Example website (see docs/requests/opt-outs.md) that honors Global Privacy Control. Uses only the standard library."""
import http.client, json, os, pathlib, ssl, sys, wsgiref.simple_server

GATEWAY = os.environ["GATEWAY"]  # such as consumers-gateway.records.svc:8443
CREDENTIALS = pathlib.Path(os.environ["CREDENTIALS"])  # the projected volume with `token` and `ca.crt`
TIMEOUT_SECONDS = float(os.environ.get("TIMEOUT_SECONDS", "1"))
PURPOSES = {"sale", "advertising"}

def call_gateway(path, body):
    """Returns the response body, or None after any failure."""
    try:
        # The kubelet renews both files.
        tls = ssl.create_default_context(cafile=CREDENTIALS / "ca.crt")
        token = (CREDENTIALS / "token").read_text().strip()
        connection = http.client.HTTPSConnection(GATEWAY, timeout=TIMEOUT_SECONDS, context=tls)
        connection.request("POST", path, json.dumps(body), {"Authorization": f"Bearer {token}", "Content-Type": "application/json"})
        with connection.getresponse() as response:
            if response.status not in (200, 201):
                raise OSError(f"status {response.status}")
            return json.load(response)
    except (OSError, ValueError, http.client.HTTPException) as error:
        print(f"failed to call {path}: {error}", file=sys.stderr)
        return None

def decide(has_signal, customer_id):
    """Returns whether data may be sold or shared, and the status to display."""
    if not customer_id:
        return not has_signal, "Opt-out honored for this browser" if has_signal else "Not opted out"
    identifiers = {"customerId": customer_id}
    lookup = call_gateway("/v1/lookups", {"subjects": [identifiers]})
    opted_out = PURPOSES.intersection(lookup["results"][0]["optedOut"]) if lookup else set()
    if has_signal and opted_out != PURPOSES:
        # After a failure, the next page view repeats the submission.
        if not call_gateway("/v1/requests", {"kind": "opt-out", "source": "gpc", "identifiers": identifiers}):
            return False, "Opt-out honored for this browser"
        opted_out = PURPOSES
    if opted_out:
        return False, "Opt-out honored for your account"
    return (True, "Not opted out") if lookup else (False, "Status unavailable")

def application(environ, start_response):
    if environ["PATH_INFO"] == "/.well-known/gpc.json":
        start_response("200 OK", [("Content-Type", "application/json")])
        return [b'{"gpc": true}']
    has_signal = "1" in map(str.strip, environ.get("HTTP_SEC_GPC", "").split(","))
    # An authenticating proxy must set this header. Otherwise, take the ID from your own session.
    may_share, status = decide(has_signal, environ.get("HTTP_X_CUSTOMER_ID"))
    tags = '<script src="/advertising.js"></script>' if may_share else ""
    start_response("200 OK", [("Content-Type", "text/html; charset=utf-8"), ("Cache-Control", "no-store")])
    return [f"<!doctype html><title>Shop</title><p>Sale and sharing: {status}</p>{tags}".encode()]

if __name__ == "__main__":
    server = wsgiref.simple_server.make_server("127.0.0.1", int(os.environ.get("PORT", "8080")), application)
    print(f"http://127.0.0.1:{server.server_port}", flush=True)
    server.serve_forever()
