package golang

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"

	"sidecar.io/e2e/suites/transparency/control"
)

// clientTLS returns a configuration that trusts the suite's CA, or nil for plain text.
func clientTLS(directory string, secure bool) (*tls.Config, error) {
	if !secure {
		return nil, nil
	}
	ca, err := os.ReadFile(filepath.Join(directory, control.CAFile))
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	return &tls.Config{RootCAs: roots, ServerName: control.Authority}, nil
}

// serverTLS returns a configuration with the suite's certificate, or nil for plain text.
func serverTLS(directory string, secure bool) (*tls.Config, error) {
	if !secure {
		return nil, nil
	}
	certificate, err := tls.LoadX509KeyPair(
		filepath.Join(directory, control.CertificateFile), filepath.Join(directory, control.KeyFile))
	if err != nil {
		return nil, err
	}
	return &tls.Config{Certificates: []tls.Certificate{certificate}}, nil
}
