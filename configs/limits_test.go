package configs

import (
	"fmt"
	"io/fs"
	"strings"
	"testing"
)

const oneBackend = "backends: [{name: a, address: \"10.0.0.1:5432\", agent: a}]\n"

func TestTextIsLimited(t *testing.T) {
	for _, tt := range []struct{ text, want string }{
		{"#" + strings.Repeat("x", 4<<20), "longer than 4194304 bytes"},
		{"limits: " + strings.Repeat("[", 200_000), "punctuation marks"},
		{"limits: [\"\n#\", " + strings.Repeat("[", 200_000), "punctuation marks"},
		{"name: |\n  a" + strings.Repeat("\r\n", 1002), "empty lines in a row"},
		{"name: " + strings.Repeat("@", 200_000), "punctuation marks"},
		{"limits: " + strings.Repeat("[", 100), "nested more than 16 deep"},
		{"limits: " + strings.Repeat("{a: ", 100), "nested more than 16 deep"},
		{"limits:\n" + strings.Repeat("- ", 100), "nested more than 16 deep"},
		{strings.Repeat("? ", 100), "nested more than 16 deep"},
		{strings.Repeat("a: ", 100), "nested more than 16 deep"},
		{strings.Repeat("a: 1\n", 1001), "more than 1000 keys"},
		{"limits: {" + strings.Repeat("a: 1, ", 1001), "more than 1000 keys"},
		{"limits: {" + strings.Repeat("a, ", 100), "keys without a value"},
		{strings.Repeat("k", 300) + ": 1", "longer than 256 bytes"},
		{"name: " + strings.Repeat("!a ", 100), "not supported"},
		{"backends: [" + strings.Repeat("{},", 1001) + "]", "at most 1000 items"},
		{"limits: [" + strings.Repeat("a,", 1000) + "]", "only the first 50"},
		{"name: " + strings.Repeat("a", 100_000), "at most 63 letters"},
		{"balance:\n  primary_patterns:\n  - " + strings.Repeat("a{1000}", 1000), "more than 32 MB"},
	} {
		if got := Parse("f", []byte(tt.text)).Faults.Error(); !strings.Contains(got, tt.want) || len(got) > 5000 {
			t.Errorf("%.40q: got %.300s, want %q", tt.text, got, tt.want)
		}
	}
	for _, item := range []string{"- user: u\n  max_clients: 5\n", "  - {user: u, max_clients: 5,}\n", "# " + strings.Repeat("-", 100) + "\n"} {
		if f := Parse("f", []byte(oneBackend+"limits:\n"+strings.Repeat(item, 2000))); len(f.Faults) > 0 {
			t.Errorf("2,000 limits: %v", f.Faults)
		}
	}
}

func TestFaultsQuoteNoSecret(t *testing.T) {
	values := []string{"ZQX", "a ZQX", "a,ZQX", "a, port: ZQX", "“ZQX”", `"ZQX`, `"\ZQX"`, "|ZQX", ">ZQX", "*ZQX", "!ZQX", "@ZQX", "ZQX: 1", "[ZQX]"}
	for _, form := range []string{
		"monitor:\n  password: %s", "monitor:\n  password:%s", "monitor:\n  password=%s", "monitor:\n  password %s", "monitor: {password: %s}",
		"monitor: {password:%s}", "monitor:\n  password_file:%s", "pcp:\n  token = %s", "watchdog:\n  - secret: %s", "pool:\n  size: 5\n    password=%s",
		"name: password=%s", "backends:\n- name: a\n  address: host=a password=%s", "agent:\n  connect: host=a sslpassword=%s",
		"vip:\n- up: curl --token %s", "agent:\n  tablespaces: {password=%s}",
	} {
		for _, value := range values {
			text := fmt.Sprintf(form, value)
			f := Parse("f", []byte(text))
			if got := f.Faults.Error() + f.Warnings.Error(); len(f.Faults) == 0 || strings.Contains(got, "Z") {
				t.Errorf("%q: %s", text, got)
			}
		}
	}
	for _, text := range []string{"ZQX", "backends: [{name: a, address: \"postgres://app:ZQX@db/app\"}]", "backends: [{name: a, address: \"app:ZQX@db\"}]"} {
		if got := Parse("f", []byte(text)).Faults.Error(); got == "" || strings.Contains(got, "ZQX") {
			t.Errorf("%q: %s", text, got)
		}
	}
	for value, shown := range map[string]bool{"ZQX": false, "/ZQX=": false, "/etc/ZQX": true} {
		f := Parse("f", []byte(oneBackend+"pcp: {token_file: "+value+"}"))
		f.AddFault("pcp.token_file", "%v", &fs.PathError{Op: "open", Path: f.Config.PCP.TokenFile, Err: fs.ErrNotExist})
		if got := f.Faults.Error(); strings.Contains(got, "ZQX") != shown {
			t.Errorf("token_file: %s: %s", value, got)
		}
	}
}
