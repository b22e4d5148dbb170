fencelock:
  url: zookeeper://127.0.0.1:2181/?fl.root=/locks&fl.node_layout=plain
