package invite

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestAddHosts(t *testing.T) {
	for settings, want := range map[string]string{
		"ssl = on":               "0 []",
		"ssl_sni = on":           "0 []",
		"ssl = on\nssl_sni = on": `2 ["a.crt" "/etc/a b.key" "c.crt" "c.key" "ca.crt"]`,

		"ssl = on\nssl_sni = on\nhosts_file = 'more'":   `1 ["c.crt" "c.key" "ca.crt"]`,
		"ssl = on\nssl_sni = on\nhosts_file = 'absent'": "0 []",
	} {
		dir := t.TempDir()
		for name, text := range map[string]string{
			"postgresql.conf": "", "postgresql.auto.conf": settings,
			HostsFile: "# name certificate key\na, b a.crt \"/etc/a b.key\" \"\" \"echo x\" on\ninclude more\n",
			"more":    "* c.crt \\\n c.key ca.crt # the default\n",
		} {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		var c Collector
		named, err := c.AddHosts(dir+"/postgresql.conf", dir)
		if got := fmt.Sprintf("%d %q", len(c.Files), named); err != nil || got != want {
			t.Errorf("with %q, the number of files and the named paths are %s (%v), want %s", settings, got, err, want)
		}
	}
}
