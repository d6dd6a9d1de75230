package main

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"slices"
	"strings"

	"golang.org/x/tools/go/gcexportdata"
)

// A baseline is the compressed export data of one synthetic package, which declares every exported name of the module as
// "API IMPORT-PATH NAME". Export data for each package would repeat the types that they share, and be several times as large.
const baselinePackage = "baseline"

func writeBaseline(path string, api []*types.Package) error {
	all := types.NewPackage(baselinePackage, baselinePackage)
	for _, p := range api {
		for _, name := range p.Scope().Names() {
			if token.IsExported(name) {
				declare(all, "API "+p.Path()+" "+name, p.Scope().Lookup(name))
			}
		}
	}
	var data bytes.Buffer
	w := gzip.NewWriter(&data)
	// An empty file set leaves out source positions.
	if err := errors.Join(gcexportdata.Write(w, token.NewFileSet(), all), w.Close()); err != nil {
		return fmt.Errorf("encode API: %w", err)
	}
	return os.WriteFile(path, data.Bytes(), 0o644)
}

func readBaseline(path string) ([]*types.Package, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	r, err := gzip.NewReader(bytes.NewReader(data))
	if err != nil {
		return nil, err
	}
	if data, err = io.ReadAll(r); err != nil {
		return nil, err
	}
	imports := make(map[string]*types.Package)
	all, err := gcexportdata.Read(bytes.NewReader(data), token.NewFileSet(), imports, baselinePackage)
	if err != nil {
		return nil, err
	}
	api := make(map[string]*types.Package)
	for _, key := range all.Scope().Names() {
		from, name, _ := strings.Cut(strings.TrimPrefix(key, "API "), " ")
		if imports[from] == nil {
			imports[from] = types.NewPackage(from, "")
		}
		api[from] = imports[from]
		declare(api[from], name, all.Scope().Lookup(key))
	}
	return slices.Collect(maps.Values(api)), nil
}

// declare adds a copy of object to p, unless p has that name. A type becomes a variable of that type: reading the export
// data of the variable declares the type in its own package.
func declare(p *types.Package, name string, object types.Object) {
	switch object := object.(type) {
	case *types.Const:
		p.Scope().Insert(types.NewConst(token.NoPos, p, name, object.Type(), object.Val()))
	case *types.Func:
		p.Scope().Insert(types.NewFunc(token.NoPos, p, name, object.Signature()))
	default:
		p.Scope().Insert(types.NewVar(token.NoPos, p, name, object.Type()))
	}
}
