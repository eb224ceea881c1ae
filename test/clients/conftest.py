"""The fixtures that the client's tests need. Its source package has no conftest.py."""

import functools
import os

import httpx
import pytest

from queen import Queen

TOKEN = os.environ["QUEEN_TOKEN"]  # empty without JWT


@pytest.fixture
async def client():
    queen = Queen(os.environ["QUEEN_SERVER_URL"], bearer_token=TOKEN or None)
    yield queen
    await queen.close()


@pytest.fixture(autouse=True)
def token_for_plain_requests(request, monkeypatch):
    """One module pops with plain httpx, and sends no token of its own."""
    if TOKEN and request.path.name == "test_transaction_lease_fencing.py":
        authorized = functools.partialmethod(httpx.AsyncClient.get, headers={"Authorization": f"Bearer {TOKEN}"})
        monkeypatch.setattr(httpx.AsyncClient, "get", authorized)
