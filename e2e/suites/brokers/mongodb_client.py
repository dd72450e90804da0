"""Works with a replica set.

    mongodb_client.py initiate URI MEMBER...     makes these servers a replica set, and waits until it has a primary
    mongodb_client.py count URI                  adds a document that a majority has, and prints how many there are
    mongodb_client.py primary URI                prints the name of the primary
"""

import sys
import time

from pymongo import MongoClient, WriteConcern
from pymongo.errors import OperationFailure


def initiate(client: MongoClient, members: list[str]) -> None:
    hosts = [{"_id": number, "host": host} for number, host in enumerate(members)]
    settings = {"electionTimeoutMillis": 2000, "heartbeatIntervalMillis": 500}
    client.admin.command("replSetInitiate", {"_id": "rs", "members": hosts, "settings": settings})


def count(client: MongoClient) -> int:
    orders = client.shop.get_collection("orders", write_concern=WriteConcern("majority", wtimeout=60000))
    orders.insert_one({"at": time.time()})
    # Batches of two: the rest of the result is asked for later, from the same server.
    return len(list(orders.find(batch_size=2)))


def main() -> None:
    what, uri, *members = sys.argv[1:]
    client: MongoClient = MongoClient(uri, serverSelectionTimeoutMS=60000)
    try:
        if what == "initiate":
            initiate(client, members)
        elif what == "count":
            print(count(client))
        else:
            print(client.admin.command("hello")["primary"])
    except OperationFailure as error:
        sys.exit(f"{what}: {error}")


main()
