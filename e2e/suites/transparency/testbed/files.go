package testbed

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"sidecar.io/e2e/suites/transparency/control"
	"sidecar.io/e2e/testkit/harness"
)

const (
	// MaxMessageSize is the size of the largest message, and gRPC's default limit.
	MaxMessageSize = 4 << 20
	// TextBytes is the length of the payload file's first part, which has only letters. The rest is binary.
	TextBytes = 4 * control.OffsetPeriod
)

// writePayload writes the bytes that all messages are cut from. They are the same in every run.
func writePayload(directory string) error {
	payload := make([]byte, TextBytes+2*control.OffsetPeriod+MaxMessageSize)
	if _, err := rand.NewChaCha8([32]byte{}).Read(payload); err != nil {
		return err
	}
	for i := range TextBytes {
		payload[i] = 'a' + payload[i]%26
	}
	return os.WriteFile(filepath.Join(directory, control.PayloadFile), payload, 0o600)
}

// writeCertificates writes a CA, and the certificate and key that servers and sidecars present.
func writeCertificates(directory string) error {
	credentials, err := harness.Issue(&x509.Certificate{
		Subject:     pkix.Name{CommonName: control.Authority},
		DNSNames:    []string{control.Authority},
		NotBefore:   time.Now().Add(-time.Hour),
		NotAfter:    time.Now().AddDate(1, 0, 0),
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	})
	if err != nil {
		return err
	}
	return credentials.Write(directory, control.CAFile, control.CertificateFile, control.KeyFile)
}
