package applications

import (
	"context"
	"fmt"
	"html"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

const (
	writeEvery = 10 // one of this many actions writes
	// pace is the shortest time for an action. A session changes its server at most once in a second, so the
	// shares follow the weights only over many seconds.
	pace = 200 * time.Millisecond
)

// A user is a browser with its own cookies.
type user struct {
	app    application
	client *http.Client
	number int
	done   int // number of actions
}

func newUser(t *testing.T, c *rig.Cluster, app application, number int) *user {
	t.Helper()
	jar, err := cookiejar.New(nil)
	must(t, err)
	transport := &http.Transport{DialContext: c.Client.DialContext}
	t.Cleanup(transport.CloseIdleConnections)
	return &user{app: app, number: number, client: &http.Client{Jar: jar, Transport: transport, Timeout: patience}}
}

// act performs n actions. An action reads a page, or writes and expects to see the result at once.
func (u *user) act(ctx context.Context, n int) (err error) {
	tick := time.NewTicker(pace)
	defer tick.Stop()
	for range n {
		u.done++
		if step := u.done + 3*u.number; step%writeEvery == 0 {
			err = u.writeAndCheck(ctx)
		} else {
			_, _, err = u.request(ctx, u.app.pages[step%len(u.app.pages)], nil)
		}
		if err != nil {
			return fmt.Errorf("action %d of user %d: %w", u.done, u.number, err)
		}
		<-tick.C
	}
	return nil
}

func (u *user) writeAndCheck(ctx context.Context) error {
	text := fmt.Sprintf("Note %d by user %d", u.done, u.number)
	path, err := u.app.write(ctx, u, text)
	if err != nil {
		return err
	}
	page, _, err := u.request(ctx, path, nil)
	if err == nil && !strings.Contains(page, text) {
		return fmt.Errorf("%s does not show %q:\n%s", path, text, visible(page))
	}
	return err
}

// request gets a page, or posts a form if there is one. It also returns the path of the page after redirects.
// The applications redirect if they have accepted a form, and a GET is redirected if the user's login was lost.
func (u *user) request(ctx context.Context, path string, form url.Values) (page, final string, err error) {
	method := http.MethodGet
	if form != nil {
		method = http.MethodPost
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://"+siteAddress+path, strings.NewReader(form.Encode()))
	if err != nil {
		return "", "", err
	}
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	res, err := u.client.Do(req)
	if err != nil {
		return "", "", err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	page, final = string(body), res.Request.URL.RequestURI()
	if redirected := res.Request.Response != nil; err == nil && (res.StatusCode != http.StatusOK || redirected != (form != nil)) {
		err = fmt.Errorf("%s %s ended at %s with %s, want 200 and a redirect only for POST:\n%s", method, path, final, res.Status, visible(page))
	}
	return page, final, err
}

var (
	inputTag  = regexp.MustCompile(`<input [^>]*>`)
	attribute = regexp.MustCompile(`(\w+)=["']([^"']*)["']`)
	markup    = regexp.MustCompile(`(?s)(<script.*?</script>|<[^>]*>|\s)+`)
)

// submit loads the page from, and posts fields and the page's hidden inputs to the path to. It returns the path to
// which the application redirects.
func (u *user) submit(ctx context.Context, from, to string, fields url.Values) (string, error) {
	page, _, err := u.request(ctx, from, nil)
	if err != nil {
		return "", err
	}
	for _, tag := range inputTag.FindAllString(page, -1) {
		input := map[string]string{}
		for _, a := range attribute.FindAllStringSubmatch(tag, -1) {
			input[a[1]] = html.UnescapeString(a[2])
		}
		if input["type"] == "hidden" && !fields.Has(input["name"]) {
			fields.Set(input["name"], input["value"])
		}
	}
	_, final, err := u.request(ctx, to, fields)
	return final, err
}

// visible returns the text of a page, for an error message.
func visible(page string) string {
	text := markup.ReplaceAllString(page, " ")
	return text[:min(len(text), 2000)]
}
