# The portal's texts. To translate them, copy this file into your ConfigMap as texts.LANGUAGE, and add other-methods. A text is never
# interpreted as HTML. To rename a place of residence, add an entry such as `residence-eu-gdpr: Europäische Union`.
language-name: English
languages: Language
site: Privacy requests
other-methods-title: Other ways to reach us
error: Error
start-again: Start again

start-title: Your privacy choices
start-text: Ask for a copy of your personal data, or ask us to correct or delete it. First, we email you a code to confirm your address.
email: Email address
email-hint: Use the address that we have for you.
send-code: Email me a code
opt-out-link: Opt out of the sale or sharing of your data, or of marketing

code-title: Enter your code
code-text: We are sending you an email with a code. It is valid for 15 minutes, in this browser. If it does not arrive, check your spam folder.
code-delayed: Our emails are delayed at the moment. If your code does not arrive, please use one of the other ways below.
code: Code with 8 digits
continue: Continue

request-title: Make a request
residence: Where do you live?
residence-hint: If your place is not listed, use one of the other ways below.
kind: What would you like us to do?
kind-access: Send me a copy of my personal data
kind-correction: Correct my personal data
kind-deletion: Delete my personal data. This cannot be undone
kind-opt-out: Stop processing my personal data
message: Message (optional)
message-hint: For a correction, tell us what is wrong. Do not include passwords or ID numbers.
submit: Submit request
submitted-title: We have received your request
submitted-text: We will respond by email. Please keep your reference number.
another-request: Make another kind of request

opt-out-title: Opt out
opt-out-text: You do not need a code or an account for this.
purposes: What should we stop?
purpose-sale: Selling my personal data
purpose-advertising: Sharing or using it for targeted advertising
purpose-profiling: Profiling that significantly affects me
purpose-sensitive: Using my sensitive data beyond what is necessary
purpose-marketing: Direct marketing
opt-out-submit: Opt out
opted-out-title: We have received your opt-out
opted-out-text: It applies to any data that we hold under this address. We do not send a confirmation by email.

export-title: Get a copy of your data
export-text: To protect your data, we email a code to the address at which you received this link. If the link has expired, no code arrives.
download-title: Download your data
download-text: Your data is in a ZIP file. Open index.html in it. If the download is interrupted, you can start it again.
download: Download
received: I have saved the file, and it opens
confirm: Close my request and delete the download
closed-title: Your request is closed
closed-text: We have deleted the download. Please keep your file in a safe place.

not-found-title: Page not found
error-email: Enter an email address such as name@example.com. If yours has letters other than A to Z, use one of the other ways below.
error-residence: Select where you live.
error-kind: Select what you would like us to do.
error-purposes: Select at least one use of your data.
error-message: Shorten your message to 4,000 characters of plain text.
error-code: This code is not correct. Use the code from our latest email.
error-expired: Your code has expired, or was entered wrongly too often, or your browser blocks cookies. Please ask for a new code.
error-duplicate: You have just submitted a request of this kind, and this one was not stored. To change your request, reply to our email.
error-not-downloaded: Download your data first.
error-export-gone: This download is no longer available.
error-mailbox-limit: We have sent too many codes to this address. Try again later, or use one of the other ways below.
error-limit: We are receiving too many requests. Try again later, or use one of the other ways below.
error-unconfirmed: We could not confirm this step. It is safe to try again. You can also use one of the other ways below.
error-unavailable: This service is not available at the moment. Try again later, or use one of the other ways below.
