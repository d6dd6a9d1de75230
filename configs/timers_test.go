package configs

import (
	"strings"
	"testing"
	"time"
)

// TestTimersThatDoNotFit checks that a lease that is too short for an election gets a warning and no error, because
// released versions accept it, and that the advice ends the warning.
func TestTimersThatDoNotFit(t *testing.T) {
	const file = `name: h1
backends: [{name: h1, address: "10.0.0.1:5432"}]
failover: {mode: external}
watchdog:
  listen: "*:9000"
  secret_file: /secret
  members: [{name: h1, address: "10.0.0.1:9000"}, {name: h2, address: "10.0.0.2:9000"}, {name: h3, address: "10.0.0.3:9000"}]
  heartbeat: 2s
`
	const want = "watchdog.heartbeat: an election takes 2s to 6s, in which watchdog.lease (1s) runs out, which interrupts the sessions on the primary; set watchdog.lease to at least 10s"
	if f := Parse("f", []byte(file)); len(f.Faults) > 0 || !strings.Contains(f.Warnings.Error(), want) {
		t.Errorf("got the errors %v and the warnings %v, want only the warning %q", f.Faults, f.Warnings, want)
	}
	if f := Parse("f", []byte(file+"  lease: 10s\n")); len(f.Faults)+len(f.Warnings) > 0 {
		t.Errorf("with the advised lease: got the errors %v and the warnings %v, want none", f.Faults, f.Warnings)
	}
}

func TestMaxLoss(t *testing.T) {
	for value, want := range map[string]string{
		"5s": "5s", "2h": "2h0m0s", "unlimited": "0s",
		"0": "want at least 5s, or unlimited", "4s": "want at least 5s, or unlimited",
		"-1": "want a duration", "1MB": "want a duration", "off": "want a duration", "[1m]": "want a duration",
	} {
		f := Parse("f", []byte("backends: [{name: h1, address: '10.0.0.1:5432'}]\nfailover: {max_loss: "+value+"}\n"))
		got := f.Faults.Error()
		if len(f.Faults) == 0 {
			got = time.Duration(f.Config.Failover.MaxLoss).String()
		}
		if got != want && !strings.HasPrefix(got, "f:2:12: failover.max_loss: "+want) {
			t.Errorf("max_loss: %s gives %q, want %q", value, got, want)
		}
	}
}

func TestLongLeaseAndMaxLoss(t *testing.T) {
	for limit, want := range map[string]int{"1m": 1, "69s": 0, "unlimited": 0} {
		f := Parse("f", []byte("backends: [{name: h1, address: '10.0.0.1:5432'}]\nwatchdog: {lease: 1m}\nfailover: {max_loss: "+limit+"}\n"))
		if got := strings.Count(f.Warnings.Error(), "set that key to at least 1m9s"); got != want {
			t.Errorf("max_loss: %s has the warnings %v, want %d about the lease", limit, f.Warnings, want)
		}
	}
}

func TestRareProbesAndMaxLoss(t *testing.T) {
	for limit, want := range map[string]int{"1m": 1, "69s": 0, "unlimited": 0} {
		f := Parse("f", []byte("backends: [{name: h1, address: '10.0.0.1:5432'}]\nhealth: {interval: 1m}\nfailover: {max_loss: "+limit+"}\n"))
		if got := strings.Count(f.Warnings.Error(), "set that key to at least 1m9s"); got != want {
			t.Errorf("max_loss: %s has the warnings %v, want %d about the probes", limit, f.Warnings, want)
		}
	}
}
