package testbed

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	cryptorand "crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"sidecar.io/transparency/control"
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
	caKey, caErr := ecdsa.GenerateKey(elliptic.P256(), cryptorand.Reader)
	key, keyErr := ecdsa.GenerateKey(elliptic.P256(), cryptorand.Reader)
	if err := errors.Join(caErr, keyErr); err != nil {
		return err
	}
	ca := newCA()
	leaf := &x509.Certificate{
		Subject:     pkix.Name{CommonName: control.Authority},
		DNSNames:    []string{control.Authority},
		NotBefore:   ca.NotBefore,
		NotAfter:    ca.NotAfter,
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	caDER, caErr := x509.CreateCertificate(cryptorand.Reader, ca, ca, caKey.Public(), caKey)
	leafDER, leafErr := x509.CreateCertificate(cryptorand.Reader, leaf, ca, key.Public(), caKey)
	keyDER, keyErr := x509.MarshalPKCS8PrivateKey(key)
	if err := errors.Join(caErr, leafErr, keyErr); err != nil {
		return err
	}
	write := func(name, kind string, der []byte) error {
		return os.WriteFile(filepath.Join(directory, name), pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600)
	}
	return errors.Join(
		write(control.CAFile, "CERTIFICATE", caDER),
		write(control.CertificateFile, "CERTIFICATE", leafDER),
		write(control.KeyFile, "PRIVATE KEY", keyDER))
}

func newCA() *x509.Certificate {
	return &x509.Certificate{
		Subject:               pkix.Name{CommonName: "transparency suite"},
		NotBefore:             time.Now().Add(-time.Hour),
		NotAfter:              time.Now().AddDate(1, 0, 0),
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
}
