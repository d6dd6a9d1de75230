package member

import (
	"regexp"
	"strings"
	"testing"
)

// TestSitesInEveryOutput checks that status, the page and the metrics show the sites, and only if there are any.
func TestSitesInEveryOutput(t *testing.T) {
	deps := provokedDeps(t, "site_unprotected")
	outputs := statusOutputs(t, deps)
	outputs["status"] = statusCommandOutput(t, deps)
	for _, want := range [][2]string{
		{"status", `SINCE +SITE\nh1 .* east\n`},
		{"status", `\nThe loss of east \(h1, h2\) would cost commits, because no other site has a working standby\n`},
		{"/", `The loss of east \(h1, h2\) would cost commits`},
		{"/metrics", `pgproxy_site_info{backend="",member="h2",site="east"} 1`},
		{"/metrics", `pgproxy_site_info{backend="h2",member="",site="east"} 1`},
		{"/metrics", `pgproxy_site_loss{cost="commits",site="east"} 1`},
		{"/metrics", `pgproxy_site_loss{cost="nothing",site="east"} 0`},
	} {
		if !regexp.MustCompile(want[1]).MatchString(outputs[want[0]]) {
			t.Errorf("%s is\n%.2000s\nwant a match of %s", want[0], outputs[want[0]], want[1])
		}
	}
	if got := statusCommandOutput(t, provokedDeps(t, "member_lost")); strings.Contains(got, "SITE") || strings.Contains(got, "The loss of") {
		t.Errorf("status of a cluster without sites is\n%s\nwant no site", got)
	}
}
