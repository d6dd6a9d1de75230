// Command apicheck compares the exported Go API of the module in the current directory with baselines, using
// golang.org/x/exp/apidiff. It prints each incompatible change that could break another module, and fails if there is one.
// It also refuses a public package that no baseline has.
//
//	apicheck BASELINE...       compare
//	apicheck -write BASELINE   record the API of the current directory
//
// A baseline is a file in the repository, so the check needs neither Git history nor a build of the old release.
package main

import (
	"errors"
	"flag"
	"fmt"
	"go/token"
	"go/types"
	"log"
	"slices"
	"strings"

	"golang.org/x/tools/go/packages"
)

func main() {
	log.SetFlags(0)
	write := flag.Bool("write", false, "record the API instead of comparing it")
	flag.Parse()
	if flag.NArg() == 0 || *write && flag.NArg() > 1 {
		log.Fatal("usage: apicheck BASELINE... or apicheck -write BASELINE")
	}
	if err := run(flag.Args(), *write); err != nil {
		log.Fatal(err)
	}
}

func run(baselines []string, write bool) error {
	current, err := load()
	if err != nil {
		return err
	}
	if write {
		return writeBaseline(baselines[0], current)
	}
	return compare(baselines, current)
}

func compare(baselines []string, current []*types.Package) error {
	var errs []error
	known := make(map[string]bool) // by import path
	for _, baseline := range baselines {
		released, err := readBaseline(baseline)
		if err != nil {
			return fmt.Errorf("read %s: %w", baseline, err)
		}
		if changes := breakingChanges(released, current); len(changes) > 0 {
			errs = append(errs, fmt.Errorf("incompatible changes of the Go API since %s:\n%s", baseline, strings.Join(changes, "\n")))
		}
		for _, p := range released {
			known[p.Path()] = true
		}
	}
	for _, p := range current {
		// A package without an exported name, such as a test suite, has no API and is in no baseline.
		if !known[p.Path()] && slices.ContainsFunc(p.Scope().Names(), token.IsExported) {
			errs = append(errs, fmt.Errorf("%s is a new public package, whose API every later release would have to keep; move it below a directory named internal", p.Path()))
		}
	}
	return errors.Join(errs...)
}

// load returns the packages of the module that another module can import, sorted by path.
func load() ([]*types.Package, error) {
	all, err := packages.Load(&packages.Config{Mode: packages.NeedName | packages.NeedFiles}, "./...")
	if err != nil {
		return nil, fmt.Errorf("list packages: %w", err)
	}
	var paths []string
	for _, p := range all {
		if p.Name != "main" && len(p.GoFiles) > 0 {
			paths = append(paths, p.PkgPath)
		}
	}
	loaded, err := packages.Load(&packages.Config{Mode: packages.NeedName | packages.NeedTypes}, paths...)
	if err != nil {
		return nil, fmt.Errorf("load packages: %w", err)
	}
	if packages.PrintErrors(loaded) > 0 {
		return nil, errors.New("the module does not compile")
	}
	var api []*types.Package
	for _, p := range loaded {
		if !isInternal(p.PkgPath) { // internal packages are loaded only as the targets of aliases
			api = append(api, p.Types)
		}
	}
	slices.SortFunc(api, func(a, b *types.Package) int { return strings.Compare(a.Path(), b.Path()) })
	return api, nil
}
