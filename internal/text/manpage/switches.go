package manpage

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// PlainSwitches makes the help of root and its subcommands show a switch as the manual page does. pflag would append
// "[=true|false]" to each one.
func PlainSwitches(root *cobra.Command) {
	usage := root.UsageFunc()
	hide := func(f *pflag.Flag) {
		if f.Value.Type() == "bool" {
			f.Value = struct{ pflag.Value }{f.Value} // pflag recognizes a switch by a method that Value lacks.
		}
	}
	root.SetUsageFunc(func(cmd *cobra.Command) error {
		cmd.LocalFlags().VisitAll(hide)
		cmd.InheritedFlags().VisitAll(hide)
		return usage(cmd)
	})
}
