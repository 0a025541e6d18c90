/** @import { View } from "../route.js" */
import { Api, ApiError, orError, token } from "../api.js";
import { notice } from "../components.js";
import { byId, h, render } from "../dom.js";
import { sentence } from "../format.js";

/**
 * @param {ApiError | null} rejection The error that has made signing in necessary.
 * @returns {View}
 */
export function signIn(rejection) {
  const form = h(
    "form.card.sign-in",
    { onsubmit },
    h("h1", {}, "Sign in"),
    h("p.muted", {}, "The console has exactly the rights of your token. This tab keeps the token until you close it or sign out."),
    h("label", { for: "token" }, "Access token"),
    h("input", { id: "token", type: "password", required: true, autofocus: true, autocomplete: "off" }),
    h(
      "div",
      { id: "rejection" },
      rejection && token.get() && notice("danger", "Your token is no longer valid.", sentence(rejection.message)),
    ),
    h("button.primary", {}, "Sign in"),
    h("p.muted", {}, "An administrator can create one with ", h("code", {}, "duramenctl token create"), "."),
  );
  return { body: form };
}

/** @param {Event} event */
async function onsubmit(event) {
  event.preventDefault();
  const secret = /** @type {HTMLInputElement} */ (byId("token")).value.trim();
  const result = /^duramen_\w+$/.test(secret)
    ? await orError(new Api(undefined, secret).get("whoami"))
    : new ApiError("unauthenticated", "A token is one word that starts with “duramen_”.");
  if (result instanceof ApiError) return render(byId("rejection"), notice("danger", "Signing in failed.", sentence(result.message)));
  if (location.hash.startsWith("#/sign-in")) history.replaceState(null, "", "#/");
  token.replace(secret);
}
