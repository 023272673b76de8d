package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// checkLines builds this program with `flags`, and requires that Rowlock reports each kind of
// statement, and always with the line that sends it.
func checkLines(t *testing.T, driver string, flags ...string) {
	program := filepath.Join(t.TempDir(), "lease")
	build := exec.Command("go", append([]string{"build", "-o", program}, flags...)...)
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	database := "sim:postgres"
	if driver == "mysql" {
		database = "sim:mysql"
	}
	check := exec.Command("rowlock", "run", "--on", database, "--setup", "schema.sql", "--fixes", "never",
		"--never", "SELECT id FROM report WHERE copies > 1", "--", program, driver)
	report, err := check.CombinedOutput()
	t.Logf("%s", report)
	if check.ProcessState.ExitCode() != 1 {
		t.Fatalf("expected a violation: %v", err)
	}
	source := string(must(os.ReadFile("main.go")))
	for function, statement := range map[string]string{
		"claim": "minute WHERE",
		"renew": "minute →",
		"store": "SET copies",
	} {
		start := strings.Index(source, "func "+function)
		call := start + strings.Index(source[start:], "execute(")
		place := fmt.Sprintf(" main.go:%d ", strings.Count(source[:call], "\n")+1)
		steps := regexp.MustCompile(`(?m)^ +\d+ .* lease-\d.*`+statement).FindAllString(string(report), -1)
		if len(steps) == 0 {
			t.Errorf("the report has no step of %s", function)
		}
		for _, step := range steps {
			if !strings.Contains(step, place) {
				t.Errorf("expected%sin %q", place, step)
			}
		}
	}
}

func TestSourceLines(t *testing.T) {
	for _, driver := range []string{"postgres", "pgx", "pgxpool", "mysql"} {
		t.Run(driver, func(t *testing.T) { checkLines(t, driver) })
		t.Run(driver+"-stripped", func(t *testing.T) { checkLines(t, driver, "-ldflags=-s -w") })
	}
	t.Run("relocatable", func(t *testing.T) { checkLines(t, "postgres", "-buildmode=pie", "-trimpath") })
}
