// Checks that a history of gets, puts and swaps is linearizable: each operation seems to happen at one moment between its
// call and its return. The history has one operation in JSON on each line.
//
//	linearizability HISTORY
//
// If it is not, the exit code is 1, and HISTORY.html shows how far an order exists.
package main

import (
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

const patience = 10 * time.Minute

func check(history []operation) (porcupine.CheckResult, porcupine.LinearizationInfo) {
	return porcupine.CheckOperationsVerbose(registers, settle(history), patience)
}

func run(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	history, err := read(file)
	if err != nil {
		return err
	}
	if len(settle(history)) == 0 {
		return errors.New("no operation was answered")
	}
	switch result, orders := check(history); result {
	case porcupine.Ok:
		fmt.Printf("%d operations are linearizable\n", len(history))
		return nil
	case porcupine.Illegal:
		return errors.Join(fmt.Errorf("not linearizable: see %s.html", path), porcupine.VisualizePath(registers, orders, path+".html"))
	default:
		return fmt.Errorf("no verdict in %v", patience)
	}
}

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: linearizability HISTORY")
		os.Exit(2)
	}
	if err := run(os.Args[1]); err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", os.Args[1], err)
		os.Exit(1)
	}
}
