package helm

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

const (
	programs = "../../bin/kubernetes/bin/"
	apiURL   = "https://127.0.0.1:6443"
	patience = 3 * time.Minute
)

type object = map[string]any

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		late.Fatal(t, err)
	}
}

// run runs a command and returns its output.
func run(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return string(out)
}

// start runs cmd until the test ends, and waits until ready returns nil. The channel is closed when cmd exits.
func start(t *testing.T, cmd *exec.Cmd, ready func() error) <-chan struct{} {
	t.Helper()
	var log bytes.Buffer
	cmd.Stdout, cmd.Stderr = &log, &log
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = new(syscall.SysProcAttr)
	}
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	check(t, cmd.Start())
	ended := make(chan struct{})
	go func() { _ = cmd.Wait(); close(ended) }()
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		if <-ended; t.Failed() {
			t.Logf("the log of %s ends with:\n%s", cmd.Path, log.Bytes()[max(log.Len()-2000, 0):])
		}
	})
	await.Until(t, cmd.Path+" is ready", func(context.Context) error {
		select {
		case <-ended:
			return await.Stop(errors.New("it has exited"))
		default:
			return ready()
		}
	}, await.Every(200*time.Millisecond))
	return ended
}

// probe returns an error unless url responds with status 200.
func probe(url string) error {
	res, err := http.Get(url)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("GET %s: %s, want 200", url, res.Status)
	}
	return nil
}

// api is a Kubernetes API server without nodes and controllers.
type api struct {
	dir, token, caFile string
	client             http.Client
}

func startAPI(t *testing.T, ca *fake.Authority) *api {
	a := &api{dir: t.TempDir(), token: rand.Text(), caFile: ca.File}
	roots := x509.NewCertPool()
	roots.AddCert(ca.Cert)
	a.client = http.Client{Timeout: patience, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
	const etcd = "http://127.0.0.1:2379"
	start(t, exec.Command(programs+"etcd", "--data-dir", filepath.Join(a.dir, "etcd"), "--listen-client-urls", etcd, "--advertise-client-urls", etcd),
		func() error { return probe(etcd + "/health") })
	tokens := filepath.Join(a.dir, "tokens")
	check(t, os.WriteFile(tokens, []byte(a.token+",admin,1,system:masters\n"), 0o600))
	cert, key := ca.Files("127.0.0.1")
	start(t, exec.Command(programs+"kube-apiserver", "--etcd-servers="+etcd, "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
		"--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.96.0.0/24", "--token-auth-file="+tokens,
		"--tls-cert-file="+cert, "--tls-private-key-file="+key,
		"--service-account-issuer="+apiURL, "--service-account-key-file="+cert, "--service-account-signing-key-file="+key,
	), func() error { return a.request(http.MethodGet, "/readyz", nil, nil) })
	return a
}

// request sends in as JSON, and decodes the response into out unless that is nil.
func (a *api) request(method, path string, in, out any) error {
	body, err := json.Marshal(in)
	if err != nil {
		return err
	}
	req, err := http.NewRequest(method, apiURL+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header = http.Header{"Authorization": {"Bearer " + a.token}, "Content-Type": {"application/json"}}
	res, err := a.client.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if body, err = io.ReadAll(res.Body); res.StatusCode >= http.StatusMultipleChoices {
		return fmt.Errorf("%s %s: %s: %s", method, path, res.Status, body)
	}
	if err != nil || out == nil {
		return err
	}
	return json.Unmarshal(body, out)
}

func (a *api) get(t *testing.T, path string, out any) {
	t.Helper()
	check(t, a.request(http.MethodGet, path, nil, out))
}

func (a *api) create(t *testing.T, path string, in object) {
	t.Helper()
	check(t, a.request(http.MethodPost, path, in, nil))
}

// helm returns a helm command that knows only this API server, and none of the user's settings.
func (a *api) helm(args ...string) *exec.Cmd {
	cmd := exec.Command(programs+"helm", args...)
	cmd.Env = []string{"HOME=" + a.dir, "HELM_KUBEAPISERVER=" + apiURL, "HELM_KUBETOKEN=" + a.token, "HELM_KUBECAFILE=" + a.caFile, "HELM_NAMESPACE=db"}
	return cmd
}
