package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

var (
	// A dep-info file has an empty rule for each file that rustc read.
	emptyRule      = regexp.MustCompile(`(?m)^([^#\n].*):$`)
	rerunIfChanged = regexp.MustCompile(`(?m)^cargo::?rerun-if-changed=(.*)$`)
)

type workspace struct {
	Root            string `json:"workspace_root"`
	TargetDirectory string `json:"target_directory"`
	Packages        []struct {
		ID       string
		Manifest string `json:"manifest_path"`
		Targets  []target
	}
}

type target struct {
	Kind   []string
	Source string `json:"src_path"`
}

type message struct {
	Reason    string
	PackageID string `json:"package_id"`
	Target    target
	Profile   struct{ Test bool }
	Filenames []string
	OutDir    string `json:"out_dir"`
}

// buildInputs returns the files that cargo reads to build the workspace's binaries, relative to its root.
func buildInputs(messages io.Reader) ([]string, error) {
	w, err := readWorkspace()
	if err != nil {
		return nil, err
	}
	files, err := w.compiledFiles(messages)
	if err != nil {
		return nil, err
	}
	// Cargo loads every manifest, and looks for all of its targets, including those that it does not build.
	for _, p := range w.Packages {
		files = append(files, p.Manifest)
		for _, t := range p.Targets {
			files = append(files, filepath.Clean(t.Source))
		}
	}
	inputs := []string{"Cargo.toml", "Cargo.lock", ".cargo/config.toml"}
	for _, file := range files {
		// Clippy adds its own configuration and binary to the dep-info.
		isClippy := slices.Contains([]string{"clippy.toml", ".clippy.toml", "clippy-driver"}, filepath.Base(file))
		if !isClippy && !strings.HasPrefix(file, w.TargetDirectory+"/") {
			inputs = append(inputs, strings.TrimPrefix(file, w.Root+"/"))
		}
	}
	return inputs, nil
}

func readWorkspace() (w workspace, err error) {
	command := exec.Command("cargo", "metadata", "--locked", "--no-deps", "--format-version=1")
	command.Stderr = os.Stderr
	output, err := command.Output()
	if err == nil {
		err = json.Unmarshal(output, &w)
	}
	return w, err
}

func (w workspace) compiledFiles(messages io.Reader) (files []string, err error) {
	directories := map[string]string{}
	for _, p := range w.Packages {
		directories[p.ID] = filepath.Dir(p.Manifest)
	}
	for decoder := json.NewDecoder(messages); decoder.More(); {
		var m message
		if err := decoder.Decode(&m); err != nil {
			return nil, fmt.Errorf("reading cargo's messages: %w", err)
		}
		var found []string
		switch directory, isMember := directories[m.PackageID]; {
		case isMember && m.Reason == "compiler-artifact" && !m.Profile.Test && !m.Target.is("test", "bench", "example"):
			found, err = readPaths(m.depInfo(), emptyRule, w.Root)
		case isMember && m.Reason == "build-script-executed":
			found, err = readPaths(filepath.Join(m.OutDir, "../run/stdout"), rerunIfChanged, directory)
		}
		if err != nil {
			return nil, err
		}
		files = append(files, found...)
	}
	if len(files) == 0 {
		return nil, errors.New("found no sources; pipe the output of `cargo clippy --message-format=json` into this command")
	}
	return files, nil
}

func (t target) is(kinds ...string) bool { return slices.Contains(kinds, t.Kind[0]) }

// depInfo maps libNAME.rmeta, or a build script's NAME, to NAME.d in the same directory.
func (m message) depInfo() string {
	directory, name := filepath.Split(m.Filenames[0])
	return filepath.Join(directory, strings.TrimPrefix(strings.TrimSuffix(name, filepath.Ext(name)), "lib")+".d")
}

// readPaths returns the paths that pattern captures in file. Relative ones start at base.
func readPaths(file string, pattern *regexp.Regexp, base string) (paths []string, err error) {
	text, err := os.ReadFile(file)
	for _, match := range pattern.FindAllStringSubmatch(string(text), -1) {
		path := strings.ReplaceAll(match[1], `\ `, " ")
		if !filepath.IsAbs(path) {
			path = filepath.Join(base, path)
		}
		paths = append(paths, filepath.Clean(path))
	}
	return paths, err
}
