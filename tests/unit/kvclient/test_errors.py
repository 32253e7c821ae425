"""Errors keep their address, reason and advice in fields, so that no caller has to parse their text."""

import pickle

import pytest

from kvclient import AuthenticationError, KVError, NotApplied, TLSError, Unknown, advice
from kvclient.advice import Problem
from kvclient.attempts import Attempts
from kvclient.credentials import ANONYMOUS, Credentials
from kvclient.errors import Refusal
from kvclient.migration.servers.server import REMOTE_ADVICE
from kvclient.nodes import Node, parse_node
from kvnode.admin.cluster.connector import TOOL_ADVICE
from kvnode.node.peers.links import WRONG_PORT
from kvnode.runtime.http.connection import RESP_REFUSAL

NODES = Node("a", 1), Node("b", 2), Node("c", 3)
NEEDS_TLS = Refusal("the node requires TLS", TLSError, advice.USE_TLS)


def error_after(*problems):
    attempts = Attempts(NODES[: len(problems)], 0, is_read=False, deadline=10)
    for problem in problems:
        attempts.not_applied(attempts.next_node(0, []), problem)
    with pytest.raises(NotApplied) as raised:
        attempts.next_node(0, [])
    return raised.value


def parts(error):
    return error.address, error.reason, error.advice


def test_an_error_can_be_created_from_its_text_alone():
    error = KVError("ERR no")
    assert (error.args, str(error), error.code, parts(error)) == (("ERR no",), "ERR no", "ERR", ("", "ERR no", ""))


def test_the_fields_describe_the_last_failure():
    assert parts(error_after("timed out", "connection refused")) == ("b:2", "connection refused", "")


def test_the_fields_describe_the_refusal_that_determines_the_class():
    error = error_after(NEEDS_TLS, ANONYMOUS.explain("NOAUTH"), "timed out")
    assert (type(error), error.code) == (AuthenticationError, "NOAUTH")
    assert parts(error) == ("b:2", "NOAUTH the node requires a password", advice.SEND_PASSWORD)


def test_advice_follows_the_reason_as_a_clause_or_a_sentence():
    assert error_after(NEEDS_TLS).text == f"no node accepted the command: a:1: the node requires TLS; {advice.USE_TLS}"
    wrong = Credentials(b"app", b"x", "the password").explain("WRONGPASS no.")
    assert wrong == "WRONGPASS no. Check the user's name and the password"


@pytest.mark.parametrize("report", [Attempts.lost, Attempts.error_reply])
def test_an_unknown_outcome_names_its_node(report):
    with pytest.raises(Unknown) as raised:
        report(Attempts(NODES, 0, is_read=False, deadline=10), NODES[1], "UNKNOWN timed out")
    assert parts(raised.value) == ("b:2", raised.value.text, "")


def test_errors_survive_pickling():
    error = error_after(NEEDS_TLS)
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), copy.args, parts(copy)) == (TLSError, (error.text,), parts(error))
    with pytest.raises(ValueError, match="query parameters") as raised:
        parse_node("redis://a?ssl_ca_certs=x")
    copy = pickle.loads(pickle.dumps(raised.value))
    assert (str(copy), Problem.of(copy).advice) == (str(raised.value), advice.USE_TLS_OPTIONS)


def test_the_tools_reword_all_advice_that_mentions_python():
    for_library = {text for name, text in vars(advice).items() if name.isupper() and "Python" in text}
    assert for_library <= TOOL_ADVICE.keys()
    assert for_library - REMOTE_ADVICE.keys() == {advice.SEND_PASSWORD}  # An import explains a failed login itself.


def test_the_client_knows_the_replies_of_the_other_ports():
    assert {f"-{reply}\r\n".encode() for reply in advice.WRONG_PORT_REPLIES} == {WRONG_PORT, RESP_REFUSAL}
