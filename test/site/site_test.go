package site

import (
	"context"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/browser"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

const root = "../.."

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// runScript runs a file of the directory scripts, and returns its output.
func runScript(t *testing.T, name string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), root+"/scripts/"+name).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", name, err, out)
	}
	return string(out)
}

// pages returns the paths of the Markdown pages, relative to the repository.
func pages(t *testing.T) (all []string) {
	t.Helper()
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md"} {
		found, err := fs.Glob(os.DirFS(root), pattern)
		if err != nil || len(found) == 0 {
			t.Fatalf("no page matches %s: %v", pattern, err)
		}
		all = append(all, found...)
	}
	return all
}

// TestNavigationListsAllPages checks that the manual's index, and so the site's navigation, leads to every page.
func TestNavigationListsAllPages(t *testing.T) {
	navigation := runScript(t, "site-navigation.sh")
	for _, page := range pages(t) {
		if got := strings.Count(navigation, "]("+page+")"); got != 1 {
			t.Errorf("the navigation lists %s %d times, want once; link to it in docs/README.md", page, got)
		}
	}
}

// TestSite builds the site, and uses it from its folder, without a web server.
func TestSite(t *testing.T) {
	pgtest.Long(t)
	// mdBook only warns about text that it takes for an HTML tag, and then hides it.
	if out := runScript(t, "site.sh"); strings.Contains(out, "WARN") {
		t.Errorf("the build printed\n%swant no warning", out)
	}
	dir, err := filepath.Abs(root + "/bin/site")
	must(t, err)
	for _, page := range append(pages(t), "index.md") {
		checkLinks(t, filepath.Join(dir, strings.TrimSuffix(page, ".md")+".html"))
	}
	for _, width := range []int{1400, 390} {
		t.Run(fmt.Sprint("width ", width), func(t *testing.T) { browse(t, dir, width) })
	}
}

var link = regexp.MustCompile(`<(\w+) [^>]*?\b(?:href|src)="([^"]+)"`)

// checkLinks checks that a page loads nothing from the network, and that its other links lead to a file and an anchor.
func checkLinks(t *testing.T, file string) {
	page, err := os.ReadFile(file)
	must(t, err)
	for _, m := range link.FindAllStringSubmatch(string(page), -1) {
		to, err := (&url.URL{Path: file}).Parse(m[2])
		must(t, err)
		if to.Host != "" {
			if m[1] != "a" {
				t.Errorf("%s loads %s, want only local files", file, to)
			}
			continue
		}
		if target, err := os.ReadFile(to.Path); err != nil {
			t.Errorf("%s links to %s: %v", file, m[2], err)
		} else if to.Fragment != "" && !strings.Contains(string(target), ` id="`+to.Fragment+`"`) {
			t.Errorf("%s links to %s, want an anchor that exists", file, m[2])
		}
	}
}

// fieldWords maps the terms that readers know from other products to a page that the search must find.
var fieldWords = map[string]string{
	"split brain": "concepts", "RPO": "failover", "RTO": "failover", "PITR": "backups",
	"Kerberos": "security", "schema migrations": "pooling", "FIPS": "support",
}

// browse finds one page by search, and another one, with a diagram, through the navigation.
func browse(t *testing.T, dir string, width int) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	b, err := browser.Start(ctx, exec.CommandContext)
	must(t, err)
	defer func() { must(t, b.Close()) }()
	// Unlike Browser.Until, this wait survives the loading of another page.
	awaitText := func(expression, want string) {
		t.Helper()
		await.Until(t, expression, func(ctx context.Context) error {
			var got string
			if err := b.Eval(ctx, `document.readyState === 'complete' ? String(`+expression+`) : 'loading'`, &got); err != nil {
				return err
			}
			return await.Equal(got, want)
		})
	}
	search := func(words string) {
		t.Helper()
		must(t, b.Eval(ctx, `{const field = document.querySelector('#mdbook-searchbar');
			field.value = '`+words+`';
			field.dispatchEvent(new KeyboardEvent('keyup'))}`, nil))
		awaitText(`document.querySelector('#mdbook-searchresults-header').textContent.includes('`+words+`')`, "true")
	}
	const title, firstResult = `document.querySelector('main h1').innerText`, `document.querySelector('#mdbook-searchresults a')`

	must(t, b.Show(ctx, width, 900, false))
	must(t, b.Open(ctx, "file://"+dir+"/index.html"))
	awaitText(title, "pgproxy")
	must(t, b.Eval(ctx, `document.querySelector('#mdbook-search-toggle').click()`, nil))
	for words, page := range fieldWords {
		search(words)
		awaitText(`document.querySelector('#mdbook-searchresults a[href*="`+page+`"]') !== null`, "true")
	}
	search("full disk")
	awaitText(firstResult+".hash", "#a-disk-is-full")
	must(t, b.Eval(ctx, firstResult+".click()", nil))
	awaitText(title, "Troubleshooting")
	awaitText(`document.documentElement.scrollWidth <= `+fmt.Sprint(width), "true")
	awaitText(`getComputedStyle(document.querySelector('main td:nth-child(3)')).display === 'block'`, fmt.Sprint(width < 600))

	// Only the part of the sidebar with the current page is unfolded, until a click on the title of another part.
	const unfolded = `[...document.querySelectorAll('#mdbook-sidebar .expanded > span > span')].map(e => e.textContent)`
	awaitText(unfolded, "Guide")
	must(t, b.Eval(ctx, `[...document.querySelectorAll('#mdbook-sidebar span > span')].find(e => e.textContent === 'Migrate').click()`, nil))
	awaitText(unfolded, "Guide,Migrate")

	must(t, b.Eval(ctx, `document.querySelector('#mdbook-sidebar a[href$="/failover.html"]').click()`, nil))
	awaitText(title, "Failover")
	awaitText(`document.querySelector('main img').naturalWidth > 0`, "true")
	if logged := b.Logged(); len(logged) > 0 {
		t.Errorf("the browser logged %q, want nothing", logged)
	}
}
