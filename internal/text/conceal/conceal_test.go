package conceal

import "testing"

func TestIn(t *testing.T) {
	for _, c := range []struct{ value, text, want string }{
		{"echo open sesame", `Kommando »echo open sesame« fehlgeschlagen`, `Kommando »(hidden)« fehlgeschlagen`},
		{"ask %p sesame 100%%", `command "ask Enter PEM pass phrase: sesame 100%" failed`, `command "(hidden)%" failed`},
		{"unwrap\n  sesame", `command "unwrap;   sesame" failed`, `command "(hidden)" failed`},
		{"echo sesame\nexit 1", `command "echo sesame`, `command "(hidden)`},
		{"echo \xffsesame", "was: echo \xffsesame", "was: (hidden)"},
		{"tool 'Tr0ub4dor&3' 482913", "tool: unknown argument Tr0ub4dor&3, 482913", "tool: unknown argument (hidden), (hidden)"},
		{"PIN=x9y8z7 tool;exit", "wrong PIN x9y8z7", "wrong PIN (hidden)"},
		{"tool --password sesame", "sesame is refused, as is sesames", "(hidden) is refused, as is sesames"},
		{"curl ftp://me:abc@host", "me:abc is refused", "me:(hidden) is refused"},
		{"curl https://example.com/T0K3N", "404 for https://example.com/T0K3N", "404 for (hidden)"},
	} {
		if got := In(c.text, c.value); got != c.want {
			t.Errorf("In(%q, %q) = %q, want %q", c.text, c.value, got, c.want)
		}
	}
}

// TestInKeepsTheCause checks that usual commands leave those messages alone that an operator or the agent reads.
func TestInKeepsTheCause(t *testing.T) {
	values := []string{
		"", "%p", "%p%f", "false", "test ! -f /mnt/archive/%f && cp %p /mnt/archive/%f", "/opt/bin/unwrap --key /etc/db.key restore_command file",
		"cp pg_wal/000000010000000000000003 /mnt/archive/000000010000000000000003", "pg_ctl start -o '-p 5432'", "ip addr add 10.0.0.9/24", "sleep 300014",
	}
	for _, text := range []string{
		"cp: cannot create regular file '/mnt/archive/000000010000000000000003': No space left on device",
		"cp: cannot stat 'pg_wal/000000010000000000000003'", "sh: 1: /opt/bin/unwrap: not found", "cannot read /etc/db.key",
		"pg_rewind: error: restore_command is not set", "could not access file", "pg_ctl: 10.0.0.9 port 5432 is false", "invalid record at 0/3000148",
	} {
		if got := In(text, values...); got != text {
			t.Errorf("In(%q) = %q, want no change", text, got)
		}
	}
}
