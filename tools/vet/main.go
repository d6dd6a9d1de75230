// Command vet is a tool for go vet -vettool that runs all of the project's static checks in one pass: those
// of go vet, most of staticcheck, and checks for error wrapping and exhaustive switches. Go caches the
// results and analyzes only the packages that have changed.
package main

import (
	"encoding/json"
	"fmt"
	"go/token"
	"log"
	"os"
	"slices"
	"strings"

	"github.com/nishanths/exhaustive/passes/enumerated"
	"github.com/nishanths/exhaustive/passes/exhaustive"
	"github.com/polyfloyd/go-errorlint/errorlint"
	"golang.org/x/tools/go/analysis"
	"golang.org/x/tools/go/analysis/suite/vet"
	"golang.org/x/tools/go/analysis/unitchecker"
	"honnef.co/go/tools/simple"
	"honnef.co/go/tools/staticcheck"
	"honnef.co/go/tools/stylecheck"
	"honnef.co/go/tools/unused"
)

// without lists the staticcheck checks that are disabled.
var without = []string{
	"ST1000", // package comments: not every package main has one
	"ST1003", // initialisms: LSN, SQLSTATE and the like follow PostgreSQL's spelling
}

func main() {
	errors := errorlint.NewAnalyzer()
	for _, set := range []struct {
		analyzer *analysis.Analyzer
		flag     string
	}{
		{errors, "errorf"},         // Errors must be wrapped with %w.
		{exhaustive.Analyzer, "d"}, // A switch with a default case counts as exhaustive.
		{enumerated.Analyzer, "B"}, // Bit flags are not enums.
	} {
		if err := set.analyzer.Flags.Set(set.flag, "true"); err != nil {
			log.Fatal(err)
		}
	}
	checks := slices.Concat(vet.Suite, []*analysis.Analyzer{errors, exhaustive.Analyzer, unusedCode})
	for _, c := range slices.Concat(staticcheck.Analyzers, simple.Analyzers, stylecheck.Analyzers) {
		if !slices.Contains(without, c.Analyzer.Name) {
			checks = append(checks, c.Analyzer)
		}
	}
	if isDependency(os.Args[len(os.Args)-1]) {
		checks = factSources(checks)
	}
	unitchecker.Main(checks...)
}

// isDependency reports whether arg is the file of a package for which go vet wants facts but no findings.
func isDependency(arg string) bool {
	if !strings.HasSuffix(arg, ".cfg") {
		return false
	}
	var cfg unitchecker.Config
	data, err := os.ReadFile(arg)
	if err == nil {
		err = json.Unmarshal(data, &cfg)
	}
	if err != nil {
		log.Fatal(err)
	}
	return cfg.VetxOnly
}

// factSources returns the analyzers among checks and their requirements that produce facts. In a dependency,
// unitchecker would also run every check that only uses facts, and then discard its findings.
func factSources(checks []*analysis.Analyzer) (sources []*analysis.Analyzer) {
	for _, check := range checks {
		for _, a := range append(factSources(check.Requires), check) {
			if len(a.FactTypes) > 0 && !slices.Contains(sources, a) {
				sources = append(sources, a)
			}
		}
	}
	return sources
}

// unusedCode reports the findings of unused.Analyzer. That analyzer only collects them, and normally the
// staticcheck command reports them.
var unusedCode = &analysis.Analyzer{
	Name:     "unused",
	Doc:      "report code that nothing uses",
	Requires: []*analysis.Analyzer{unused.Analyzer.Analyzer},
	Run: func(pass *analysis.Pass) (any, error) {
		result, ok := pass.ResultOf[unused.Analyzer.Analyzer].(unused.Result)
		if !ok {
			return nil, fmt.Errorf("%v has no result", unused.Analyzer.Analyzer)
		}
		used := make(map[token.Position]bool) // A field of a generic type may be used only through an instantiation.
		for _, o := range result.Used {
			used[o.Position] = true
		}
		files := make(map[string]*token.File)
		for f := range pass.Fset.Iterate {
			files[f.Name()] = f
		}
		for _, o := range result.Unused {
			if f := files[o.Position.Filename]; f != nil && !used[o.Position] {
				pass.Reportf(f.Pos(o.Position.Offset), "%s %s is unused", o.Kind, o.Name)
			}
		}
		return nil, nil
	},
}
