package hbablock

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

const template = "hostssl all all " + Address + " md5"

func TestWithMembersChangesOnlyTheirLines(t *testing.T) {
	const before, after = "# ours\nhost a b 10.0.0.9/32 trust  # member\n", "host all all all reject"
	file := func(addresses ...string) string {
		return before + New([]string{"host all m 10.0.0.0/8 md5"}, template, addresses, []string{"local all m reject"}) + after
	}
	got, err := WithMembers(file("10.0.0.1", "10.0.0.0/24"), []string{"10.0.0.2", "fe80::1%eth0", "::ffff:10.0.0.2", "all", "/run/postgresql", "x trust\nhost", ""})
	lines := "ADDRESS md5\nhostssl all all \"all\" md5  # member\nhostssl all all 10.0.0.2/32 md5  # member\nhostssl all all fe80::1/128 md5  # member\nlocal all m reject\n"
	if want := file("all", "10.0.0.2", "fe80::1"); err != nil || got != want || !strings.Contains(got, lines) {
		t.Errorf("got %v and\n%s\nwant\n%s", err, got, want)
	}
}

func TestDamagedBlockIsKept(t *testing.T) {
	block := New(nil, template, []string{"10.0.0.1"}, nil)
	for name, text := range map[string]string{
		"no end":      strings.Replace(block, end, "", 1),
		"no begin":    strings.Replace(block, begin, "", 1),
		"bad method":  strings.Replace(block, "md5", "scram-sha256", 1),
		"bad option":  strings.Replace(block, template, "host all all ADDRESS md5 clientcert=verify-ca", 1),
		"two blocks":  block + block,
		"no template": strings.Replace(block, Address, "10.0.0.1/32", 1),
	} {
		if got, err := WithMembers(text, []string{"10.0.0.2"}); err == nil || got != text {
			t.Errorf("%s: got %v and\n%s\nwant an error and no change", name, err, got)
		}
	}
}

func TestUpdate(t *testing.T) {
	dir := t.TempDir()
	target, link := filepath.Join(dir, "target"), filepath.Join(dir, "link")
	if err := os.Symlink(target, link); err != nil {
		t.Fatal(err)
	}
	old, current := New(nil, template, []string{"10.0.0.1"}, nil), New(nil, template, []string{"10.0.0.2"}, nil)
	for _, tc := range []struct {
		text, want string
		announced  bool
	}{
		{"host all all 10.0.0.1/32 md5  # member", "host all all 10.0.0.1/32 md5  # member", false},
		{current, current, false},
		{old, current, true},
	} {
		if err := os.WriteFile(target, []byte(tc.text), 0o640); err != nil {
			t.Fatal(err)
		}
		was, _ := os.Stat(target)
		announced := false
		hasBlock, err := Update(link, []string{"10.0.0.2"}, func() { announced = true })
		got, _ := os.ReadFile(target)
		is, _ := os.Stat(target)
		if err != nil || hasBlock != (tc.want == current) || string(got) != tc.want || announced != tc.announced || is.Mode() != was.Mode() || os.SameFile(is, was) != (tc.text == tc.want) {
			t.Errorf("%+v: got %v, block %v, announced %v, mode %v and\n%s", tc, err, hasBlock, announced, is.Mode(), got)
		}
	}
}

func TestCutEarlier(t *testing.T) {
	const own = "local all postgres peer\nhost all all 10.1.0.0/16 reject  # pgproxy init\n"
	rest, got := CutEarlier("hostssl all m 10.0.0.0/24 scram-sha-256  # pgproxy init\n" + own + "hostssl all all 10.0.0.0/24 scram-sha-256  # pgproxy init\n")
	if want := (Earlier{Own: []string{"hostssl all m 10.0.0.0/24 scram-sha-256"}, Networks: []string{"10.0.0.0/24"}}); rest != own || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v and\n%s\nwant %+v and\n%s", got, rest, want, own)
	}
}
