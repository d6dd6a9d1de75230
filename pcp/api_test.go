package pcp

import "fmt"

// This function names the fields and methods of the internal types that the client returns. Programs use them,
// but apidiff does not look into another package, so an incompatible change must fail to compile here.
func _(loss Loss, r Routing, restore RestoreState) {
	route, preparation, pin := r.Routes[0], r.Preparation[0], r.Pins[0]
	_ = []uint64{loss.Transactions, loss.Bytes, r.Reads, r.OnStandbys, r.Prepared, r.Recent, route.Reads, route.Recent, preparation.Reads}
	_ = []string{r.Name, route.Reason, route.Statement, route.Detail, route.Meaning, route.Advice, pin.Reason, pin.End}
	_ = []int{r.Sessions, pin.Sessions}
	_ = []fmt.Stringer{restore.Written + 1, restore.Archived + 1}
	_ = append([]string{}, r.Hints()...)
}
