package hook

import (
	"crypto/tls"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

func secretFile(t *testing.T, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestWebhook(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		switch r.URL.Path {
		case "/ok":
			if r.Method != http.MethodPost || string(body) != "{}" || r.Header.Get("Authorization") != "Bearer s3cret" {
				w.WriteHeader(http.StatusBadRequest)
			}
		case "/redirect":
			http.Redirect(w, r, "/ok", http.StatusTemporaryRedirect)
		case "/hang":
			<-r.Context().Done()
		case "/echo":
			conn, _, _ := http.NewResponseController(w).Hijack()
			_, _ = io.WriteString(conn, r.RequestURI+"\r\n\r\n")
			conn.Close()
		}
	}))
	defer server.Close()
	untrusted := httptest.NewTLSServer(nil)
	defer untrusted.Close()
	headers := secretFile(t, "# comment\nAuthorization: Bearer s3cret\r\n")
	for _, tt := range []struct{ url, headers, want string }{
		{server.URL + "/ok", headers, ""},
		{server.URL + "/ok", "", "status 400"},
		{server.URL + "/ok", secretFile(t, "Bearer s3cret\n"), "line 1 of"},
		{server.URL + "/redirect", headers, "status 307"},
		{server.URL + "/hang", headers, "no result within"},
		{server.URL + "/echo", headers, "no valid HTTP response"},
		{server.URL + "/%zz", headers, "want a URL"},
		{untrusted.URL, headers, "not trusted"},
	} {
		c := Config{URLFile: secretFile(t, tt.url+"?s3cret\n"), HeaderFile: tt.headers, Timeout: time.Minute}
		if strings.HasSuffix(tt.url, "/hang") {
			c.Timeout = 50 * time.Millisecond
		}
		err := c.call(t.Context(), []byte("{}"))
		if (err == nil) != (tt.want == "") || err != nil && (!strings.Contains(err.Error(), tt.want) || strings.Contains(err.Error(), "s3cret")) {
			t.Errorf("%s: got %v, want %q and no secret", tt.url, err, tt.want)
		}
	}
}

func TestFailedCommand(t *testing.T) {
	c := Config{Command: []string{"sh", "-c", "cat >&2; echo response; exit 3"}, Timeout: time.Minute}
	if err, want := c.call(t.Context(), []byte("{}\n")), "exit status 3: {}"; err == nil || err.Error() != want {
		t.Errorf("call = %v, want %s", err, want)
	}
}

func TestWebhookCertificateIsWatched(t *testing.T) {
	ca := fake.NewAuthority(t)
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.TLS = &tls.Config{Certificates: []tls.Certificate{ca.Pair("127.0.0.1")}} // expires in an hour
	server.StartTLS()
	defer server.Close()
	trusting, usual := server.Client().Transport, http.DefaultTransport
	http.DefaultTransport = trusting
	defer func() { http.DefaultTransport = usual }()
	d := &Dispatcher{}
	d.hooks.Store(&[]Config{{URL: server.URL, Timeout: time.Minute}})
	results := d.Test(t.Context(), "alice")
	if got := d.Certificates(); len(got) != 1 || got[0].Peer != "on_event[0]" {
		t.Errorf("after the results %v, the faults are %v, want one for on_event[0]", results, got)
	}
}
