# Settings not listed here keep their defaults.
name: bench
data_dir: data
listen:
  address: "127.0.0.1:{{.Port}}"
  tls: {cert_file: server.crt, key_file: server.key}
{{- with .Driver}}
  driver: {{.}}
{{- end}}
{{- if .Defaults}}
{{if eq .Mode "transaction"}}pool: {mode: transaction}{{end}}
{{- else}}
  max_clients: {{.Clients}}
  loops: {{.Loops}}
pool: {mode: {{.Mode}}, size: {{.Size}}, wait: 1m{{if .Prepare}}, prepare: [{ {{- if .Constants}}constants: true{{end -}} }]{{end}}}
{{- end}}
{{- if .Balance}}
balance: {mode: "{{.Balance}}"{{if .UntilWrite}}, transactions: until_write{{end}}{{with .Consistency}}, consistency: {{.}}{{end}}}
{{- end}}
{{- if .TLS.ToServers}}
backend_tls: {mode: require}
{{- end}}
auth: {hba_file: hba, password_file: pgproxy.passwords}
monitor: {user: pgproxy, password_file: monitor.password, database: postgres}
metrics: {listen: "127.0.0.1:0"}
pcp: {listen: "", unix_socket: pcp.sock}
backends:
{{- range $i, $_ := .Servers}}
  - {name: {{.Name}}, address: "{{.Address}}", weight: {{if and $.OneStandby (ne $i 1)}}0{{else}}1{{end}}}
{{- end}}
