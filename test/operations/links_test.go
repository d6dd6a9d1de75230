package operations

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestDocumentedLinksResolve checks that each link in the manual leads to an existing file and heading. It also
// checks the pages that the source code, the units and the files in deploy name.
func TestDocumentedLinksResolve(t *testing.T) {
	anchored := 0
	check := func(from, file, anchor string) {
		if _, err := os.Stat(filepath.Join(root, file)); err != nil {
			t.Errorf("%s: link to %s: %v", from, file, err)
		} else if anchor != "" {
			anchored++
			if !anchors(readFile(t, filepath.Join(root, file)))[anchor] {
				t.Errorf("%s: %s has no heading #%s", from, file, anchor)
			}
		}
	}
	for _, page := range pages(t) {
		for _, m := range regexp.MustCompile(`\]\(([^)#:]*)(?:#([^)]*))?\)`).FindAllStringSubmatch(readFile(t, filepath.Join(root, page)), -1) {
			file := page
			if m[1] != "" {
				file = filepath.Join(filepath.Dir(page), m[1])
			}
			check(page, file, m[2])
		}
	}
	others := map[string]string{"the source code": sources(t)}
	for _, path := range []string{"Makefile", "test/needs.mk", "configs/pgproxy.yaml", "deploy", "packaging", "systemd"} {
		err := fs.WalkDir(os.DirFS(root), path, func(file string, d fs.DirEntry, err error) error {
			if err == nil && !d.IsDir() {
				others[file] = readFile(t, filepath.Join(root, file))
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	for from, text := range others {
		for _, m := range pageMention.FindAllStringSubmatch(text, -1) {
			check(from, "docs/"+m[1], m[2])
		}
	}
	if anchored < 100 {
		t.Errorf("found only %d links to headings: the pattern misses them", anchored)
	}
}

// TestAlertsLinkToTheirEntries checks that each alert links to a place within a page, and that no two alerts share one.
func TestAlertsLinkToTheirEntries(t *testing.T) {
	runbook, linkedBy := regexp.MustCompile(`runbook_url: .*\.md#.+`), map[string]string{}
	for _, rule := range strings.Split(readFile(t, root+"/deploy/prometheus/pgproxy.rules.yml"), "- alert: ")[1:] {
		name, _, _ := strings.Cut(rule, "\n")
		link := runbook.FindString(rule)
		if link == "" {
			t.Errorf("%s has no runbook_url with an anchor, want one", name)
		} else if other, shared := linkedBy[link]; shared {
			t.Errorf("%s and %s have the same %s, want an entry for each", other, name, link)
		}
		linkedBy[link] = name
	}
}

var (
	// pageMention matches a page's path, or its bare name after a word that introduces it in a message.
	pageMention   = regexp.MustCompile(`(?:docs/|\b(?:see|in|as|follow) )([a-z-]+\.md|dev/[a-z-]+\.md)\b(?:#([a-z0-9_-]+))?`)
	heading       = regexp.MustCompile(`(?m)^#+ (.+)$`)
	rowAnchor     = regexp.MustCompile(`<a id="([^"]+)">`)
	notInAnAnchor = regexp.MustCompile(`[^a-z0-9_ -]`)
)

// anchors returns the anchors that GitHub derives from the headings of a Markdown page, and those of its table rows.
func anchors(page string) map[string]bool {
	all := make(map[string]bool)
	for _, m := range heading.FindAllStringSubmatch(page, -1) {
		all[strings.ReplaceAll(notInAnAnchor.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-")] = true
	}
	for _, m := range rowAnchor.FindAllStringSubmatch(page, -1) {
		all[m[1]] = true
	}
	return all
}
