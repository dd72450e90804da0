package stores

import (
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"encoding/base64"
	"encoding/xml"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"time"

	"sidecar.io/e2e/suites/s3-reads/sigv4"
)

const tokenAudience = "sts"

var encode = base64.RawURLEncoding.EncodeToString

// tokenIssuer is the OpenID provider that MinIO trusts.
type tokenIssuer struct {
	*httptest.Server
	key *rsa.PrivateKey
}

func startTokenIssuer() (*tokenIssuer, error) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return nil, err
	}
	// One document serves for both discovery and the keys.
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		public := map[string]string{"kty": "RSA", "alg": "RS256", "kid": "1", "e": "AQAB", "n": encode(key.N.Bytes())}
		w.Write(toJSON(map[string]any{"issuer": "http://" + r.Host, "jwks_uri": "http://" + r.Host, "keys": []any{public}}))
	}))
	return &tokenIssuer{server, key}, nil
}

func (i *tokenIssuer) issue(role Role, expires time.Time) (string, error) {
	claims := map[string]any{"iss": i.URL, "sub": role, "aud": tokenAudience, "policy": role, "exp": expires.Unix()}
	text := encode([]byte(`{"alg": "RS256", "kid": "1"}`)) + "." + encode(toJSON(claims))
	sum := sha256.Sum256([]byte(text))
	signature, err := rsa.SignPKCS1v15(nil, i.key, crypto.SHA256, sum[:])
	return text + "." + encode(signature), err
}

// NewSession names no duration, whose minimum is 15 minutes. The session then ends with the token.
func (m minio) NewSession(role Role, lifetime time.Duration) (Identity, error) {
	form := url.Values{"Action": {"AssumeRoleWithWebIdentity"}, "Version": {"2011-06-15"}}
	if role == NarrowRole {
		form.Set("Policy", string(policyFor(roles[role])))
		role = PodRole
	}
	token, err := m.issuer.issue(role, time.Now().Add(lifetime))
	if err != nil {
		return Identity{}, err
	}
	form.Set("WebIdentityToken", token)
	request, err := http.NewRequest(http.MethodPost, "http://"+m.store.Address, strings.NewReader(form.Encode()))
	if err != nil {
		return Identity{}, err
	}
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	response, err := Send(request)
	if err != nil {
		return Identity{}, err
	}
	var result struct {
		Session struct {
			AccessKeyId, SecretAccessKey, SessionToken string
			Expiration                                 time.Time
		} `xml:"AssumeRoleWithWebIdentityResult>Credentials"`
	}
	if xml.Unmarshal(response.Body, &result) != nil || response.Status != http.StatusOK {
		return Identity{}, fmt.Errorf("MinIO's STS answered %d %s", response.Status, response.Body)
	}
	s := result.Session
	return Identity{sigv4.Credentials{ID: s.AccessKeyId, Secret: s.SecretAccessKey, Token: s.SessionToken}, s.Expiration}, nil
}
