package configs

import (
	"reflect"
	"regexp"
	"strings"
	"testing"
)

// plant sets every text below v to mark, and gives every list, map and optional section an item.
func plant(v reflect.Value, mark string) {
	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		plant(v.Elem(), mark)
	case reflect.Struct:
		for _, i := range fieldsOf(v.Type()) {
			plant(v.Field(i), mark)
		}
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		plant(v.Index(0), mark)
	case reflect.Map:
		key, item := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		plant(item, mark)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, item)
	case reflect.String:
		if v.Type() == reflect.TypeFor[string]() { // the other types have fixed values
			v.SetString(mark)
		}
	default:
	}
}

// TestRedacted plants a mark in every key, including those that the tests of pgproxy report cannot use.
func TestRedacted(t *testing.T) {
	c := Default()
	plant(reflect.ValueOf(c).Elem(), "s3cret")
	c.Pool.Size = 7
	text := c.Redacted()
	secretKey := regexp.MustCompile(`(?m)^.*\.(\w*command|up|down|check|connect|options|\w*urls?|query|except|primary_patterns|(password|secret|token|url|header|key)_file): (.*)$`)
	secrets := secretKey.FindAllStringSubmatch(text, -1)
	for _, line := range secrets {
		if isDuration := line[3] == "0"; line[3] != "(hidden)" && !isDuration {
			t.Errorf("Redacted() has %q, want (hidden)", line[0])
		}
	}
	if len(secrets) < 20 || !strings.Contains(text, "\npool.size: 7\n") || !strings.Contains(text, "\nbackends[0].address: s3cret\n") || strings.Contains(text, "\npool.wait:") {
		t.Errorf("Redacted() = %s\nwant at least 20 hidden keys, pool.size, the address of a backend, and no default", text)
	}
}
