listen:
  driver: epoll
backends:
  - {name: h1, address: "h1:5432"}
