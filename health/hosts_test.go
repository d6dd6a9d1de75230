package health

import (
	"context"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

func TestDifferingSettings(t *testing.T) {
	const threshold = "pg_trgm.similarity_threshold"
	type values = map[string]string
	for _, c := range []struct {
		name             string
		standby, primary values
		want             string
	}{
		{"only one minor version has it", values{"a": "1"}, values{"b": "2"}, ""},
		{"only one server has loaded the library", values{threshold: "0.3", "plpgsql.check_asserts": "on"}, nil, ""},
		{"two spellings", values{threshold: ".10", "isn.weak": "True"}, values{threshold: "0.1", "isn.weak": "on"}, ""},
		{"the library is not loaded", nil, values{threshold: "0.1"}, threshold + ` is "0.3", but the primary's is "0.1"`},
		{"a possible secret", values{"ai.key": "a"}, values{"ai.key": "b"}, "ai.key is not the same as on the primary"},
		{"a library that logs", values{"session_preload_libraries": `"$libdir/auto_explain", anon`}, values{"session_preload_libraries": "anon"}, ""},
		{"another library", values{"session_preload_libraries": "anon"}, values{"session_preload_libraries": ""}, `session_preload_libraries is "anon", but the primary's is ""`},
	} {
		dropHarmless(c.standby)
		if got := differingSettings(c.standby, c.primary); got != c.want {
			t.Errorf("%s: differingSettings = %q, want %q", c.name, got, c.want)
		}
	}
	for name := range extensionSettings {
		if harmlessSettings.MatchString(name) {
			t.Errorf("harmlessSettings matches %s", name)
		}
	}
}

func TestHostDifference(t *testing.T) {
	type rules = map[zoneKey]zoneRule
	host := func(digest string, items rules, files cluster.Values) *hostData {
		return &hostData{zones: &zoneRules{digest: digest, items: packZones(items), inUse: map[string]bool{"us/eastern": true}}, dictionaries: files}
	}
	eastern, lima, ist := zoneKey{cluster.ItemZone, "US/Eastern"}, zoneKey{cluster.ItemZone, "America/Lima"}, zoneKey{cluster.ItemAbbreviation, "IST"}
	primary := host("p", rules{eastern: {"a", "b"}, lima: {"c", ""}, ist: {"7200", ""}}, cluster.Values{"english.stop": "1", "own.syn": "2"})
	for _, c := range []struct {
		name       string
		standby    *hostData
		want       string
		mismatches int
		lost       bool
	}{
		{"nothing is known", &hostData{}, "", 0, false},
		{"the zones were in use at different times", host("s", rules{eastern: {"a", ""}, lima: {"c", "d"}, ist: {"7200", ""}}, cluster.Values{"new.dict": "3"}), "", 0, false},
		{
			"unused items differ", host("s", rules{eastern: {"a", "b"}, lima: {"x", ""}, ist: {"19800", ""}}, nil),
			"the time zone America/Lima has other rules than on the primary; the time zone abbreviation IST is not the same as on the primary", 0, false,
		},
		{
			"only the fine samples differ", host("s", rules{eastern: {"a", "x"}, lima: {"c", ""}, ist: {"7200", ""}}, nil),
			"the time zone US/Eastern has other rules than on the primary", 1, false,
		},
		{
			"the server cannot list its zones", &hostData{zones: &zoneRules{tried: map[string]bool{"us/eastern": true}, noAbbreviations: true}},
			"the time zone US/Eastern is missing", 1, true,
		},
		{"a zone in use is missing", host("s", rules{lima: {"c", ""}, ist: {"7200", ""}}, nil), "the time zone US/Eastern is missing", 1, true},
		{
			"files differ", host("p", nil, cluster.Values{"english.stop": "9", "own.syn": cluster.FileMissing}),
			"the text search file english.stop is not the same as on the primary; the text search file own.syn is missing", 1, false,
		},
	} {
		d := hostDifference(c.standby, primary)
		if got := cluster.DescribeItems(d.Items()); got != c.want || (d == nil) != (c.want == "") || len(d.Mismatches()) != c.mismatches || d != nil && d.ZoneLost != c.lost {
			t.Errorf("%s: the difference is %q (%+v), want %q with %d mismatches and ZoneLost %t", c.name, got, d, c.want, c.mismatches, c.lost)
		}
	}
}

// TestNewYear checks that only readings with the samples of the same year are compared.
func TestNewYear(t *testing.T) {
	var standby, primary hostData
	for i, c := range []struct {
		host     *hostData
		year     int
		checksum string
		differs  bool
	}{
		{&primary, 2026, "a", false},
		{&standby, 2026, "a", false},
		{&primary, 2027, "b", false},
		{&standby, 2027, "x", true},
		{&standby, 2028, "c", true},
		{&primary, 2028, "c", false},
	} {
		c.host.setZones(&zoneRules{year: c.year, digest: c.checksum, items: packZones(map[zoneKey]zoneRule{{cluster.ItemZone, "Japan"}: {coarse: c.checksum}})})
		if d := hostDifference(&standby, &primary); (d != nil) != c.differs {
			t.Errorf("after reading %d, the difference is %+v, want one: %t", i, d, c.differs)
		}
	}
}

func TestZonesDue(t *testing.T) {
	run, zones := time.Unix(1, 0), &zoneRules{digest: "a"}
	ago := func(d time.Duration) time.Time { return time.Now().Add(-d) }
	for name, c := range map[string]struct {
		host hostData
		want bool
	}{
		"never read":                      {hostData{}, true},
		"recently read":                   {hostData{zones: zones, run: run, tried: ago(time.Minute)}, false},
		"restarted":                       {hostData{zones: zones, leaderDigest: "a", tried: ago(time.Minute)}, true},
		"the interval has passed":         {hostData{zones: zones, run: run, tried: ago(2 * time.Hour)}, true},
		"the jitter has not passed":       {hostData{zones: zones, run: run, tried: ago(61 * time.Minute), jitter: 10 * time.Minute}, false},
		"the leader finds the same":       {hostData{zones: zones, run: run, tried: ago(2 * time.Hour), leaderDigest: "a"}, false},
		"the leader finds something else": {hostData{zones: zones, run: run, tried: ago(2 * time.Hour), leaderDigest: "b"}, true},
		"could not list its zones":        {hostData{zones: &zoneRules{tried: map[string]bool{}}, run: run, tried: ago(time.Minute), read: ago(time.Second)}, true},
		"refused":                         {hostData{run: run, tried: ago(2 * time.Hour), refused: true}, false},
	} {
		if got := c.host.zonesDue(run, time.Hour, true); got != c.want {
			t.Errorf("%s: zonesDue = %t, want %t", name, got, c.want)
		}
	}
}

// TestComparison compares real servers as a monitor role without any privilege.
func TestComparison(t *testing.T) {
	w := newWorld(t, 1, func(m *Monitor) { m.CompareHosts(time.Hour, NewZoneReadings()) })
	w.exec("h1", "REVOKE pg_monitor FROM "+pgtest.MonitorUser+"; REVOKE SELECT ON pg_settings FROM PUBLIC")
	set := func(server string, settings ...string) {
		// Only a session that has loaded a library can write its settings.
		pg, err := pgconn.Connect(t.Context(), w.pg.Server(server).DSN("postgres", pgtest.Superuser))
		check(t, err)
		defer pg.Close(t.Context())
		for _, sql := range append(append([]string{"LOAD 'pg_trgm'"}, settings...), "SELECT pg_reload_conf()") {
			_, err := pg.Exec(t.Context(), sql).ReadAll()
			check(t, err)
		}
	}
	expect := func(want string) {
		t.Helper()
		w.await("h2", "excluded because "+want, func(o cluster.Observation) bool { return o.Ready && o.Exclusion() == want })
	}
	var harmless []string
	for setting := range strings.FieldsSeq(`work_mem='9MB' random_page_cost=1.1 enable_seqscan=off jit=off max_parallel_workers_per_gather=0
		log_min_duration_statement='1h' statement_timeout='1h' default_transaction_read_only=on synchronous_commit=local temp_file_limit='9GB'
		session_preload_libraries=auto_explain pg_trgm.word_similarity_threshold=0.60`) {
		harmless = append(harmless, "ALTER SYSTEM SET "+setting)
	}
	// The last setting shows that the probes have seen the others.
	set("h2", append(harmless, "ALTER SYSTEM SET lo_compat_privileges = on")...)
	expect(`serves no reads: lo_compat_privileges is "on", but the primary's is "off"`)
	set("h1", "ALTER SYSTEM SET lo_compat_privileges = on", "ALTER SYSTEM SET pg_trgm.similarity_threshold = 0.1")
	const threshold = `serves no reads: pg_trgm.similarity_threshold is "0.3", but the primary's is "0.1"`
	expect(threshold)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if got, want := TryComparison(ctx, w.conn, []string{"h1", "h2"}), map[string]string{"h2": threshold}; !maps.Equal(got, want) {
		t.Errorf("TryComparison = %q, want %q", got, want)
	}
	set("h1", "ALTER SYSTEM RESET pg_trgm.similarity_threshold")
	expect("")

	w.await("h2", "compared", func(cluster.Observation) bool { return len(w.ZoneDigests()) == 2 })
	if digests := w.ZoneDigests(); digests["h1"] != digests["h2"] {
		t.Errorf("the digests of one host's zones are %v, want equal ones", digests)
	}
	w.NoteHost("h1", cluster.Values{"english.stop": "1"}, "")
	w.NoteHost("h2", cluster.Values{"english.stop": "2"}, "")
	expect("serves no reads that may use what differs on its host: the text search file english.stop is not the same as on the primary")
	if n := w.ProbeResults()[1].HostMismatches; n != 1 {
		t.Errorf("the report has %d mismatches, want 1", n)
	}

	hurried := func(name string) (*pgconn.Config, error) {
		cfg, err := w.conn(name)
		check(t, err)
		cfg.RuntimeParams["statement_timeout"] = "10"
		return cfg, nil
	}
	if _, err := readZones(ctx, hurried, "h1", time.Now(), nil); err != nil {
		t.Errorf("readZones with a short statement_timeout: %v", err)
	}

	// The checksums tell zones apart that have differed only in the past, and depend on nothing else.
	w.Monitor.mu.Lock()
	zones := w.Monitor.mu.lastProbes[0].host.zones
	w.Monitor.mu.Unlock()
	sum := func(name string) string { return zones.items.unpack()[zoneKey{cluster.ItemZone, name}].coarse }
	if sum("America/Mexico_City") == sum("America/Costa_Rica") || sum("Europe/Prague") != sum("Europe/Bratislava") || zones.noAbbreviations {
		t.Errorf("the checksums are %v, want other ones for Mexico City and Costa Rica, the same for Prague and Bratislava, and abbreviations", zones.items.unpack())
	}
}
