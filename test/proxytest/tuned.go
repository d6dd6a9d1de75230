package proxytest

import (
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"
)

// TunedVariable is the environment variable that sets Options.Tuned in every test, if it is not empty.
const TunedVariable = "PGPROXY_TEST_TUNED"

// AllTuned reports whether TunedVariable is set.
func AllTuned() bool { return os.Getenv(TunedVariable) != "" }

// tuned returns o with the settings that Options.Tuned stands for. It keeps a value that the test has chosen.
func (o Options) tuned() Options {
	o.Tuned, o.Watched, o.Metrics = true, true, true
	if !strings.Contains(o.Balance, "transactions:") {
		o.Balance = strings.TrimSuffix("transactions: until_write, "+o.Balance, ", ")
	}
	if !strings.Contains(o.Sections, "prepare:") {
		o.Sections = strings.Replace(o.Sections, "pool: {mode: ", "pool: {prepare: [{constants: true}], mode: ", 1)
		o.AtOnce = !o.Repeats
	}
	return o
}

// Metric returns the value of one series, which is written as in the exposition format: name{label="value"}. It
// needs Options.Metrics.
func (p *Proxy) Metric(t *testing.T, series string) float64 {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, p.Metrics, nil)
	if err != nil {
		t.Fatal(err)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatalf("read the metrics: %v", err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatalf("read the metrics: %v", err)
	}
	_, rest, _ := strings.Cut(string(text), "\n"+series+" ")
	value, _, _ := strings.Cut(rest, "\n")
	n, err := strconv.ParseFloat(value, 64)
	if err != nil {
		t.Fatalf("the metrics have no value for %s", series)
	}
	return n
}

// PrepareReads returns how many reads under pool.prepare ran in one way: "prepared", "unnamed" or "again".
func (p *Proxy) PrepareReads(t *testing.T, run string) int {
	t.Helper()
	return int(p.Metric(t, `pgproxy_prepare_reads_total{run="`+run+`"}`))
}

// These are the series that show how often the features of Options.Tuned have applied.
const (
	PreparedReads        = `pgproxy_prepare_reads_total{run="prepared"}`
	ReplacedConstants    = "pgproxy_prepare_constants_total"
	UnopenedTransactions = "pgproxy_unopened_transactions_total"
	EndedOnStandby       = `pgproxy_balanced_transactions_total{route="standby"}`
	MovedToPrimary       = `pgproxy_balanced_transactions_total{route="primary"}`
)

// CheckUsed logs the value of each series, and fails the test if one is 0.
func (p *Proxy) CheckUsed(t *testing.T, series ...string) {
	t.Helper()
	for _, name := range series {
		n := p.Metric(t, name)
		if t.Logf("%s %v", name, n); n == 0 {
			t.Errorf("%s is 0, want the test to use that feature", name)
		}
	}
}
