backends: [{name: h1, address: "h1:5432"}]
listen: {proxy_protocol: [10.0.0.0/24, lb.example.com]}
