fencelock:
  url: mongodb://127.0.0.1/?replicaSet=rs0&fl.collection=prod.fencelock  # prod: the old lock's database
