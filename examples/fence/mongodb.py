"""Fences a MongoDB document by hand. If the document may not exist yet, insert it first."""

from typing import Any

from pymongo import MongoClient, WriteConcern

client: MongoClient[dict[str, Any]] = MongoClient("mongodb://127.0.0.1/?replicaSet=rs0")
products = client["shop"].get_collection("products", write_concern=WriteConcern("majority"))


def sell_one(product: str, token: int) -> bool:
    """Returns false if nothing is left, or if a newer holder was here."""
    mine = {"_id": product, "fence": token}
    products.update_one({"_id": product}, {"$max": {"fence": token}})
    found = products.find_one(mine)  # read and decide
    if found is None or found["stock"] == 0:
        return False
    changed = products.update_one(mine, {"$set": {"stock": found["stock"] - 1}})
    return changed.matched_count == 1
