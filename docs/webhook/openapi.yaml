openapi: 3.1.0
info:
  title: Domicile webhook target API
  version: "1"
  summary: The API that a target of type Webhook implements. The paths stand for the target's eraseURL, probeURL and exportURL.
  license: {name: Apache-2.0, identifier: Apache-2.0}
security: [{signature: []}]
paths:
  /erase:
    post:
      operationId: erase
      summary: Erase the data of the listed data subjects. The operation must be idempotent.
      parameters: &headers
      - {$ref: "#/components/parameters/id"}
      - {$ref: "#/components/parameters/timestamp"}
      requestBody: &people
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/People"}
      responses:
        "200":
          description: The erasure result, with exactly one entry per data subject
          content:
            application/json:
              schema:
                type: object
                additionalProperties: false
                required: [people]
                properties:
                  people: {type: array, maxItems: 100, items: {$ref: "#/components/schemas/Erased"}}
              example: {people: [{id: 019b2f0e6c3a7d108a552f7f6a1f3c11-0, state: erased}]}
        "401": &unsigned {description: The signature is invalid or has expired}
  /probe:
    post:
      operationId: probe
      summary: Verify that the data of the listed data subjects has been erased.
      parameters: *headers
      requestBody: *people
      responses:
        "200":
          description: The verification result, with exactly one entry per data subject
          content:
            application/json:
              schema:
                type: object
                additionalProperties: false
                required: [people]
                properties:
                  people: {type: array, maxItems: 100, items: {$ref: "#/components/schemas/Probed"}}
              example: {people: [{id: 019b2f0e6c3a7d108a552f7f6a1f3c11-0, state: gone, until: "2027-01-20T00:00:00Z"}]}
        "401": *unsigned
  /export:
    post:
      operationId: export
      summary: Export all data of one data subject. This endpoint is optional.
      parameters: *headers
      requestBody: *people
      responses:
        "200":
          description: One JSON object of at most 1 MiB per line. The last line must be the end marker
          content:
            application/x-ndjson:
              schema: {$ref: "#/components/schemas/Line"}
              example: |
                {"collection": "subscriber", "record": {"email": "ada@example.com", "since": "2024-05-01"}}
                {"file": "letters/1.txt", "base64": "RGVhciBBZGEs"}
                {"end": true}
        "401": *unsigned
  /resolve:
    post:
      operationId: resolve
      summary: List the accounts that match each data subject. This endpoint is optional, and stands for resolveURL.
      parameters: *headers
      requestBody: *people
      responses:
        "200":
          description: The matching accounts, with exactly one entry per data subject
          content:
            application/json:
              schema:
                type: object
                additionalProperties: false
                required: [people]
                properties:
                  people: {type: array, maxItems: 100, items: {$ref: "#/components/schemas/Resolved"}}
              example: {people: [{id: 019b2f0e6c3a7d108a552f7f6a1f3c11-0, accounts: [{id: 4711}]}]}
        "401": *unsigned
  /opt-out:
    post:
      operationId: optOut
      summary: Stop using each data subject's data for the given purposes. This endpoint is optional, and stands for optOutURL.
      parameters: *headers
      requestBody: *people
      responses: &changed
        "200":
          description: The result, with exactly one entry per data subject
          content:
            application/json:
              schema:
                type: object
                additionalProperties: false
                required: [people]
                properties:
                  people: {type: array, maxItems: 100, items: {$ref: "#/components/schemas/Changed"}}
              example: {people: [{id: 019b2f0e6c3a7d108a552f7f6a1f3c11-0, state: applied}]}
        "401": *unsigned
  /correct:
    post:
      operationId: correct
      summary: Store the corrected values of each data subject. This endpoint is optional, and stands for correctURL.
      parameters: *headers
      requestBody: *people
      responses: *changed
components:
  securitySchemes:
    signature:
      type: apiKey
      in: header
      name: webhook-signature
      description: >-
        A Standard Webhooks signature: `v1,` followed by the base64-encoded HMAC-SHA-256 of webhook-id, webhook-timestamp and the body,
        joined by periods. During a key rotation, the header contains several signatures separated by spaces.
  parameters:
    id:
      name: webhook-id
      in: header
      required: true
      description: The message ID. It stays the same when Domicile resends a message after a lost response
      schema: {type: string}
    timestamp:
      name: webhook-timestamp
      in: header
      required: true
      description: When the message was sent, in seconds since the Unix epoch
      schema: {type: string, pattern: "^[0-9]+$"}
  schemas:
    People:
      type: object
      required: [people]
      properties:
        people:
          type: array
          maxItems: 100
          items:
            type: object
            required: [id, identifiers]
            properties:
              id: {type: string, description: Identifies the data subject within this message only}
              identifiers:
                type: object
                description: The identifiers that the target lists, each with all of the data subject's values
                additionalProperties: {type: array, minItems: 1, items: {type: string}}
              purposes:
                type: array
                description: The uses of the data that must stop. Sent only to optOutURL
                items: {enum: [sale, advertising, profiling, sensitive, marketing, processing]}
              values:
                type: object
                description: The new value of each field. An empty value clears the field. Sent only to correctURL
                additionalProperties: {type: string}
      example: {people: [{id: 019b2f0e6c3a7d108a552f7f6a1f3c11-0, identifiers: {email: [ada@example.com, ada@work.example]}}]}
    Erased:
      type: object
      additionalProperties: false
      required: [id, state]
      properties:
        id: {type: string}
        state: {enum: [erased, not-found, started, refused]}
    Probed:
      type: object
      additionalProperties: false
      required: [id, state]
      properties:
        id: {type: string}
        state: {enum: [gone, still-there]}
        until:
          type: string
          format: date-time
          description: The time until which backups or replicas may still hold the data. A time in the past means that none does
    Changed:
      type: object
      additionalProperties: false
      required: [id, state]
      properties:
        id: {type: string}
        state: {enum: [applied, not-found, refused]}
    Resolved:
      type: object
      additionalProperties: false
      required: [id, accounts]
      properties:
        id: {type: string}
        accounts:
          type: array
          description: Each account has the fields that spec.resolve.yields names
          items: {type: object, additionalProperties: {type: [string, integer, "null"]}}
    Line:
      oneOf:
      - type: object
        additionalProperties: false
        required: [collection, record]
        properties: {collection: {type: string}, record: {type: object}}
      - type: object
        additionalProperties: false
        required: [file, base64]
        properties: {file: {type: string}, base64: {type: string, contentEncoding: base64}}
      - type: object
        additionalProperties: false
        required: [end]
        properties: {end: {const: true}}
