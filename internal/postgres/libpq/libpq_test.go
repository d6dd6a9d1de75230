package libpq

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"testing"
)

// TestKeywords checks that no connection keyword of any libpq version is sent to the server as a setting.
func TestKeywords(t *testing.T) {
	cfg, err := ParseConfig("host=h user=u application_name=h2 options='-c work_mem=8MB' keepalives=1 keepalives_idle=30 " +
		"tcp_user_timeout=1000 gssencmode=disable ssl_min_protocol_version=TLSv1.3 load_balance_hosts=random sslmode=require")
	if err != nil {
		t.Fatal(err)
	}
	if len(cfg.RuntimeParams) != 2 || cfg.RuntimeParams["application_name"] != "h2" || cfg.RuntimeParams["options"] != "-c work_mem=8MB" {
		t.Errorf("settings %v", cfg.RuntimeParams)
	}
	if cfg.Host != "h" || cfg.TLSConfig == nil || len(cfg.Fallbacks) != 0 {
		t.Errorf("host %q, TLS %v, fallbacks %v", cfg.Host, cfg.TLSConfig, cfg.Fallbacks)
	}
}

func TestUnknownKeywords(t *testing.T) {
	got, err := UnknownKeywords("keepalives_idle=30 keepalive_idle=30 oauth_ca_file=ca.crt servicefile=services dbname=postgres sslmode=require work_mem=8MB")
	if err != nil || !slices.Equal(got, []string{"keepalive_idle", "work_mem"}) {
		t.Errorf("unknown: %q, %v", got, err)
	}
	if _, err := UnknownKeywords("sslmode=verify_full"); err == nil || Reason(err) != "failed to configure TLS (sslmode is invalid)" {
		t.Errorf("a wrong value: %v", err)
	}
	if _, err := UnknownKeywords("sslmode=verify-full sslrootcert=/nonexistent"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a file that is not there: %v", err)
	}
}

func TestApplicationName(t *testing.T) {
	for conninfo, want := range map[string]string{
		"": "",
		"user=repl host=10.0.0.1 fallback_application_name=15/main sslmode=prefer": "15/main",
		"application_name=h2 fallback_application_name=walreceiver":                "h2",
		"fallback_application_name=walreceiver application_name='it''s'":           "it",
		`application_name='a b\'c\\' user=x`:                                       `a b'c\`,
		"user=application_name":                                                    "",
		"host = h application_name = h2":                                           "h2",
	} {
		if got := ApplicationName(conninfo); got != want {
			t.Errorf("ApplicationName(%q) = %q, want %q", conninfo, got, want)
		}
	}
}

func TestReceiverName(t *testing.T) {
	for conninfo, want := range map[string]string{
		"": "",
		"user=repl dbname=replication application_name=node two fallback_application_name=15/main sslmode=prefer": "node two",
		"user=repl fallback_application_name=15/main 2 sslmode=prefer":                                            "15/main 2",
		"fallback_application_name=walreceiver application_name=h2":                                               "h2",
	} {
		if got := ReceiverName(conninfo); got != want {
			t.Errorf("ReceiverName(%q) = %q, want %q", conninfo, got, want)
		}
	}
}

func TestForgetEnvironment(t *testing.T) {
	for name, kept := range map[string]bool{
		"PGSERVICE": false, "PGPASSWORD": false, "PGCONNECT_TIMEOUT": false, "PGTARGETSESSIONATTRS": false,
		"PGDATA": true, "PGBACKREST_STANZA": true, "PG_OOM_ADJUST_FILE": true, "PGPROXY_TEST_BINARY": true, "PGPROXY": true, "HOME": true,
	} {
		t.Setenv(name, "none")
		ForgetEnvironment()
		if _, ok := os.LookupEnv(name); ok != kept {
			t.Errorf("%s is there: %t", name, ok)
		}
	}
	if _, err := ParseConfig("host=h user=u"); err != nil {
		t.Error(err)
	}
}

func TestClientCertificate(t *testing.T) {
	for conninfo, want := range map[string]string{"sslrootcert=/ca": "", "sslcert=/a sslkey=/k sslcert = '/my b'": "/my b"} {
		if got := ClientCertificate(conninfo); got != want {
			t.Errorf("ClientCertificate(%q) = %q, want %q", conninfo, got, want)
		}
	}
}

func TestQuote(t *testing.T) {
	for _, value := range []string{"", "app", "a b", "a\tb", "a\nb", `it's`, `a\b`, "port=1"} {
		conninfo := "host=h dbname=" + Quote(value) + " user=u"
		if cfg, err := ParseConfig(conninfo); err != nil || cfg.Database != value || cfg.User != "u" {
			t.Errorf("ParseConfig(%q) = %+v, %v; want the database %q", conninfo, cfg, err, value)
		}
	}
}
