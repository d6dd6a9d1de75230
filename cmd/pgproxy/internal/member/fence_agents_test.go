package member

import (
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/configs"
)

func TestMissingFenceAgent(t *testing.T) {
	for devices, missing := range map[string]bool{
		"{member: h1, agent: /bin/sh}, {member: h2, agent: /missing/fence}": true,
		"{member: h1, agent: /missing/fence}, {member: h2, agent: /bin/sh}": false,
	} {
		f := configs.Parse("pgproxy.yaml", []byte(`name: h1
backends: [{name: h1, address: "10.0.0.1:5432", agent: h1}]
agent: {data_directory: /data}
watchdog: {listen: "*:9000", secret_file: secret, bootstrap: false, members: [{name: h1, address: "10.0.0.1:9000"}],
  two_hosts: fence, fence: {devices: [`+devices+`]}}`))
		if len(f.Faults) > 0 {
			t.Fatal(f.Faults)
		}
		warnings, _ := CheckTwoHosts(f.Config)
		if got := strings.Contains(strings.Join(warnings, "\n"), "package fence-agents"); got != missing {
			t.Errorf("%s: the warnings are %q, want one about a missing agent: %v", devices, warnings, missing)
		}
	}
}
