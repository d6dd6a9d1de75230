package member

import (
	"strings"
	"testing"
)

func TestPolicyWarnings(t *testing.T) {
	for version, want := range map[string]string{
		"13.16": "13.17", "13.17": "", "14.13": "14.14", "15.8 (Debian 15.8-0+deb12u1)": "15.9", "15.10": "", "16.4": "16.5",
		"17.0": "17.1", "17.1": "", "18.0": "", "19beta1": "",
	} {
		_, got, _ := strings.Cut(strings.Join(policyWarnings("h1", version), ""), "update to ")
		if got = strings.TrimSuffix(got, " or later"); got != want {
			t.Errorf("policyWarnings(%q) advises %q, want %q", version, got, want)
		}
	}
}
