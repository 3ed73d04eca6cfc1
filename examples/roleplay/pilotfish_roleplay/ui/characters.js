// The player's characters, with their names and portraits.
import { request, upload } from "./api.js";
import { element } from "./dom.js";

const PORTRAIT_PIXELS = 96;
export const characters = new Map();
export const nameOf = (id) => characters.get(id)?.name ?? id;

export function portrait(id) {
  const src = characters.get(id)?.portrait;
  return src ? element("img", { className: "portrait", src, alt: "" }) : element("i", { className: "portrait" });
}

export async function loadCharacters() {
  for (const one of (await request("GET", "characters")).characters) characters.set(one.id, one);
}

/** Cards' pictures are tall, with the face near the top. */
function thumbnail(image) {
  const side = Math.min(image.width, image.height);
  const canvas = element("canvas", { width: PORTRAIT_PIXELS, height: PORTRAIT_PIXELS });
  canvas.getContext("2d").drawImage(image, (image.width - side) / 2, 0, side, side, 0, 0, PORTRAIT_PIXELS, PORTRAIT_PIXELS);
  return canvas.toDataURL("image/jpeg");
}

export async function importCard(file) {
  const { id, picture } = await upload("characters", file);
  const bytes = Uint8Array.from(atob(picture), (character) => character.charCodeAt(0));
  const image = await createImageBitmap(new Blob([bytes])).catch(() => null); // a card works without a picture
  if (image) await request("PUT", "portraits", { character: id, url: thumbnail(image) });
  await loadCharacters();
}
