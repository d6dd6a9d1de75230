package member

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
)

// setFileKeys sets each key below v that ends in _file to its own path, and returns those paths.
func setFileKeys(v reflect.Value, path string) (all []string) {
	switch kind := v.Kind(); {
	case !v.CanSet(), path == "clusters":
	case kind == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		return setFileKeys(v.Elem(), path)
	case kind == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		return setFileKeys(v.Index(0), path+"[0]")
	case kind == reflect.Struct:
		for i := range v.NumField() {
			if key, _, _ := strings.Cut(v.Type().Field(i).Tag.Get("yaml"), ","); key != "" {
				all = append(all, setFileKeys(v.Field(i), strings.TrimPrefix(path+"."+key, "."))...)
			}
		}
	case kind == reflect.String && strings.HasSuffix(path, "_file"):
		v.SetString(path)
		return []string{path}
	}
	return all
}

// TestEveryFileIsOffered fails for a new key that names a file, until a joining host receives that file.
func TestEveryFileIsOffered(t *testing.T) {
	var c configs.Config
	keys := setFileKeys(reflect.ValueOf(&c).Elem(), "")
	offered := offeredFiles(&c)
	for _, key := range keys {
		if offered[key] != key && key != "agent.config_file" && key != "agent.log_file" {
			t.Errorf("%s is not offered", key)
		}
	}
	if len(keys) < len(offered) {
		t.Errorf("found only the keys %v", keys)
	}
}

func TestOfferWithholdsTheKeysOfThisHost(t *testing.T) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	key, keyErr := x509.MarshalPKCS8PrivateKey(private)
	if err := errors.Join(err, keyErr); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		cert     x509.Certificate
		withheld bool
	}{
		{x509.Certificate{DNSNames: []string{"h1.example.com"}}, true},
		{x509.Certificate{IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}, true},
		{x509.Certificate{DNSNames: []string{"h1.example.com", "h2.example.com"}}, false},
		{x509.Certificate{DNSNames: []string{"db.example.com", "h10.example.com"}}, false},
	} {
		cert, err := x509.CreateCertificate(rand.Reader, &tt.cert, &tt.cert, public, private)
		if err != nil {
			t.Fatal(err)
		}
		m, dir, _ := newTestMember(t, map[string]string{
			"pgproxy.yaml": `name: h1
data_dir: data
listen: {tls: {cert_file: cert, key_file: key}}
auth: {hba_file: hba}
backends: [{name: h1, address: "127.0.0.1:1"}]
watchdog: {listen: "127.0.0.1:1", secret_file: secret, members: [{name: h1, address: "127.0.0.1:1"}]}`,
			"secret": clusterSecret, "hba": "host all @users all scram-sha-256\n", "users": "anna\n",
			"cert": string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert})),
			"key":  string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})),
		})
		m.reloader = &reloader{path: filepath.Join(dir, "pgproxy.yaml")}
		var o invite.Offer
		if err := m.offer(t.Context(), invite.Host{Name: "h2"}, &o); err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, f := range o.Files {
			got = append(got, filepath.Base(f.Path))
		}
		want := []string{"hba", "users", "cert", "key", "secret"}
		if tt.withheld {
			want = slices.Delete(want, 2, 4)
		}
		preview, _ := json.Marshal(o.Preview)
		if !slices.Equal(got, want) || len(got)+len(o.Withheld) != 5 || strings.Contains(string(preview), "content") {
			t.Errorf("%s: the offer has %v, want %v; preview: %s", fmt.Sprint(tt.cert.DNSNames, tt.cert.IPAddresses), got, want, preview)
		}
	}
}
