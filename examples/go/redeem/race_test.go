package main

import (
	"os/exec"
	"path/filepath"
	"testing"
)

func run(t *testing.T, name string, args ...string) {
	t.Helper()
	if output, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", name, err, output)
	}
}

func TestVoucherIsCreditedOnce(t *testing.T) {
	program := filepath.Join(t.TempDir(), "redeem")
	run(t, "go", "build", "-o", program, ".")
	run(t, "rowlock", "run", "--setup", "schema.sql",
		"--never", "SELECT code FROM credit GROUP BY code HAVING count(*) > 1",
		"--", program)
}
