package pgconf

import "path/filepath"

// tlsDefaults maps the settings that name a file that the server needs if ssl is on to their defaults.
var tlsDefaults = map[string]string{
	"ssl_cert_file": "server.crt", "ssl_key_file": "server.key", "ssl_ca_file": "", "ssl_crl_file": "", "ssl_dh_params_file": "",
}

// TLSFiles returns the absolute paths of the files that a server with the given settings needs for TLS, by setting.
// The result is empty if ssl is off.
func TLSFiles(settings map[string]string, dataDirectory string) map[string]string {
	needed := map[string]string{}
	if !IsOn(settings["ssl"]) {
		return needed
	}
	for name, path := range tlsDefaults {
		if value, set := settings[name]; set {
			path = value
		}
		if path != "" {
			needed[name] = Resolve(filepath.Join(dataDirectory, "postgresql.auto.conf"), path)
		}
	}
	return needed
}
